// One secure `godwit dev` for all tests, and proxies in front of it that misbehave.

package godwit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

const patience = time.Minute

var (
	ctx               = context.Background()
	db                *Client
	address, certs    string
	caFile, rootFiles string
	forward           *httputil.ReverseProxy // to the cluster, as root
)

func TestMain(m *testing.M) {
	directory := must(os.MkdirTemp("", "godwit-go"))
	defer os.RemoveAll(directory)
	certs = filepath.Join(directory, "certs")
	caFile, rootFiles = filepath.Join(certs, "ca.crt"), filepath.Join(certs, "client.root")
	defer startCluster(directory)()

	db = must(Connect([]string{address}, WithTimeout(patience), WithCertificates(caFile, rootFiles+".crt", rootFiles+".key")))
	check(db.Collection("things").Create(ctx))
	forward = httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: address})
	forward.Transport, forward.ErrorLog = db.transport.hosts.http, log.New(io.Discard, "", 0)
	m.Run()
}

func startCluster(directory string) (stop func()) {
	logFile := filepath.Join(directory, "dev.log")
	// Another process can take a free port before its host listens.
	for attempt := range 3 {
		data, output := filepath.Join(directory, fmt.Sprint("data", attempt)), must(os.Create(logFile))
		dev, ended := program("dev", "--port=0", "--data-dir="+data), make(chan error, 1)
		dev.Stdout, dev.Stderr = output, output
		check(dev.Start())
		go func() { ended <- errors.Join(dev.Wait(), output.Close()) }()
		// `godwit dev` has its own timeouts for starting and stopping.
		for ; len(ended) == 0; time.Sleep(50 * time.Millisecond) {
			if strings.Contains(string(must(os.ReadFile(logFile))), "Godwit is ready") {
				address = strings.TrimSpace(string(must(os.ReadFile(filepath.Join(data, "addresses")))))
				return func() {
					dev.Process.Signal(os.Interrupt)
					<-ended
				}
			}
		}
	}
	panic("godwit dev exited: " + string(must(os.ReadFile(logFile))))
}

func program(arguments ...string) *exec.Cmd {
	path := os.Getenv("GODWIT")
	if path == "" {
		path = "../../target/debug/godwit"
	}
	command := exec.Command(path, append(arguments, "--certs-dir="+certs)...)
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "GODWIT_") })
	return command
}

// serve returns the address of a plaintext server.
func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.Listener.Addr().String()
}

func connect(timeout time.Duration, endpoints ...string) *Client {
	return must(Connect(endpoints, WithTimeout(timeout)))
}

// failOnPanic fails only this test at a panic of must or check, which would otherwise leave the cluster running.
func failOnPanic(t *testing.T) {
	if failure := recover(); failure != nil {
		t.Helper()
		t.Fatal(failure)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %#v, want %#v", got, want)
	}
}

// fails also checks that the error is ErrMaybeApplied only if that is wanted.
func fails(t *testing.T, err error, wanted ...error) {
	t.Helper()
	for _, want := range wanted {
		if !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
	}
	if errors.Is(err, ErrMaybeApplied) && !slices.Contains(wanted, ErrMaybeApplied) {
		t.Fatalf("the outcome should be known: %v", err)
	}
}

func eventually(t *testing.T, holds func() bool) {
	t.Helper()
	for start := time.Now(); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > patience {
			t.Fatal("the condition never held")
		}
	}
}

func spawn(work func() error) chan error {
	done := make(chan error, 1)
	go func() { done <- work() }()
	return done
}

// interfere writes from another goroutine, as a transaction function may not.
func interfere(key, value string) {
	check(<-spawn(func() error { return db.Put(ctx, key, []byte(value)) }))
}

func panicOf(work func()) (value any) {
	defer func() { value = recover() }()
	work()
	return nil
}

func texts(pairs []Pair) (list []string) {
	for _, pair := range pairs {
		list = append(list, pair.Key+"="+string(pair.Value))
	}
	return list
}
