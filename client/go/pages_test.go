// The manual's code, built once as the tests of a module that uses this one. A page's `go` blocks become one example,
// whose output must be the page's `text` blocks.

package godwit

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func blocks(page, language string) (joined string) {
	markdown := string(must(os.ReadFile("../../docs/guide/" + page + ".md")))
	for _, block := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```").FindAllStringSubmatch(markdown, -1) {
		joined += block[1]
	}
	if joined == "" {
		panic(page + ".md has no " + language + " block")
	}
	return joined
}

func example(page, code string) string {
	output := strings.ReplaceAll(blocks(page, "text"), "\n", "\n// ")
	return fmt.Sprintf("func Example_%s() {\n%s\n// Output:\n// %s\n}\n", page, code, output)
}

func TestPages(t *testing.T) {
	defer failOnPanic(t)
	check(db.Collection("users").Create(ctx))
	examples := `package main
		import ("cmp"; "context"; "errors"; "fmt"; "time"; "godwit")
		var ctx = context.Background()
		var db, _ = godwit.Connect([]string{"127.0.0.1:7420"}, godwit.WithTimeout(time.Minute))
		` + example("go", "main()")
	pages := []string{"keys", "ttl", "transactions", "changes", "locks", "errors"}
	for _, page := range pages {
		examples += example(page, blocks(page, "go"))
	}

	directory, proxy := t.TempDir(), serve(t, forward.ServeHTTP)
	for name, source := range map[string]string{
		"go.mod":           "module user\ngo 1.23\n",
		"main.go":          blocks("go", "go"),
		"visits_test.go":   blocks("testing", "go"),
		"examples_test.go": examples,
	} {
		source = strings.ReplaceAll(source, "127.0.0.1:7420", proxy)
		check(os.WriteFile(filepath.Join(directory, name), []byte(source), 0o600))
	}
	check(goCommand(directory, "mod", "edit", "-require", "godwit@v0.0.0", "-replace", "godwit="+must(os.Getwd())).Run())
	run := goCommand(directory, "test", "-v", "-vet=off")
	run.Env = append(os.Environ(), "GODWIT_CONNECT="+proxy)
	// go.md and testing.md count too.
	if output, err := run.Output(); err != nil || strings.Count(string(output), "--- PASS") != len(pages)+2 {
		t.Fatalf("%v\n%s", err, output)
	}
}
