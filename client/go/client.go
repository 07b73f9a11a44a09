// Package godwit is a client of the Godwit key-value store, over its JSON API.
//
// Keys are strings, which may hold any bytes. A call is retried, at other hosts too, until the client's timeout has
// passed or its context has ended, and a write is applied at most once. Goroutines can share a client and its handles.
package godwit

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// A Client reaches one cluster. Its [Keys] are the plain keys.
type Client struct{ Keys }

// An Option configures [Connect].
type Option func(*transport) error

// Connect makes a client, without contacting a host. An endpoint is HOST:PORT or a URL; list the nearest first.
// With credentials or certificates, it uses TLS.
func Connect(endpoints []string, options ...Option) (*Client, error) {
	// HTTP/1 gives each call a connection of its own, which is closed if the call times out.
	pool := &http.Transport{MaxIdleConnsPerHost: 256, IdleConnTimeout: 30 * time.Second, DisableCompression: true}
	t := &transport{
		hosts:   &hosts{http: pool, probeDelay: probeDelayMin},
		timeout: 15 * time.Second,
		header:  http.Header{"Content-Type": {"application/json"}},
		lanes:   new(lanes),
	}
	for _, option := range options {
		if err := option(t); err != nil {
			return nil, &Error{Reason: ErrInvalid, Message: err.Error(), cause: err}
		}
	}
	hasPassword := t.header["Authorization"] != nil
	if hasPassword && t.token != nil || pool.TLSClientConfig != nil && pool.DialTLSContext != nil {
		return nil, newError(ErrInvalid, "a token excludes a password, and WithTLS excludes WithCertificates")
	}
	// A dial outlives the call that has started it.
	pool.DialContext, pool.TLSHandshakeTimeout = (&net.Dialer{Timeout: t.timeout}).DialContext, t.timeout
	if len(endpoints) == 0 {
		return nil, newError(ErrInvalid, "there is no endpoint")
	}
	secure := hasPassword || t.token != nil || pool.TLSClientConfig != nil || pool.DialTLSContext != nil
	for _, endpoint := range endpoints {
		url, err := endpointURL(endpoint, secure)
		if err != nil {
			return nil, err
		}
		t.hosts.urls = append(t.hosts.urls, url)
	}
	return &Client{Keys{transport: t}}, nil
}

// Close closes the idle connections. Calls, watches and locks end with their own contexts.
func (c *Client) Close() { c.transport.hosts.http.CloseIdleConnections() }

// ForUser returns a cheap handle whose calls carry a user id for placement, or none if that is empty.
func (c *Client) ForUser(id string) *Client {
	t := *c.transport
	t.header = maps.Clone(t.header)
	t.header.Del("Godwit-User")
	if id != "" {
		t.header.Set("Godwit-User", escape(id))
	}
	return &Client{Keys{transport: &t}}
}

// WithTimeout sets how long a call is retried: 15 s by default, and 180 s at most.
func WithTimeout(timeout time.Duration) Option {
	return func(t *transport) error {
		if timeout < time.Millisecond || timeout > timeoutMax {
			return fmt.Errorf("the timeout is %v, and must be from 1ms to %v", timeout, timeoutMax)
		}
		t.timeout = timeout
		return nil
	}
}

// WithOrigin names the application's zone or region, which entities then follow instead of the called host's.
func WithOrigin(place string) Option {
	return func(t *transport) error {
		if place == "" || place != escape(place) {
			return fmt.Errorf("the origin %q is no name of a zone or region", place)
		}
		t.header.Set("Godwit-Origin", place)
		return nil
	}
}

// WithToken logs in with a bearer token.
func WithToken(token string) Option {
	return WithTokenSource(func(context.Context) (string, error) { return token, nil })
}

// WithTokenSource asks for the current token before each call, possibly from several goroutines at once.
func WithTokenSource(source func(context.Context) (string, error)) Option {
	return func(t *transport) error {
		t.token = source
		return nil
	}
}

// WithPassword logs in with a password.
func WithPassword(login, password string) Option {
	return func(t *transport) error {
		t.header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(login+":"+password)))
		return nil
	}
}

// WithTLS configures TLS. The default trusts the system's CAs.
func WithTLS(config *tls.Config) Option {
	return func(t *transport) error {
		if config == nil {
			return errors.New("the TLS configuration is nil")
		}
		t.hosts.http.TLSClientConfig = config.Clone()
		t.hosts.http.TLSClientConfig.NextProtos = nil
		return nil
	}
}

// WithCertificates trusts the CAs in a PEM file, and presents a client certificate unless certFile and keyFile are
// empty. Each new connection reads the files again. While they are unusable, as during a renewal, the last ones serve.
func WithCertificates(caFile, certFile, keyFile string) Option {
	return func(t *transport) error {
		config, err := loadTLS(caFile, certFile, keyFile)
		var latest atomic.Pointer[tls.Config]
		latest.Store(config)
		t.hosts.http.DialTLSContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			if renewed, err := loadTLS(caFile, certFile, keyFile); err == nil {
				latest.Store(renewed)
			}
			dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: t.timeout}, Config: latest.Load()}
			return dialer.DialContext(ctx, network, address)
		}
		return err
	}
}

func loadTLS(caFile, certFile, keyFile string) (*tls.Config, error) {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	authorities, err := os.ReadFile(caFile)
	if err == nil && !config.RootCAs.AppendCertsFromPEM(authorities) {
		err = fmt.Errorf("%s holds no certificate", caFile)
	}
	if err == nil && certFile+keyFile != "" {
		config.Certificates = make([]tls.Certificate, 1)
		config.Certificates[0], err = tls.LoadX509KeyPair(certFile, keyFile)
	}
	return config, err
}

// escape percent-encodes spaces, and whatever is not printable ASCII.
func escape(text string) string {
	var escaped strings.Builder
	for _, character := range []byte(text) {
		if character > ' ' && character <= '~' {
			escaped.WriteByte(character)
		} else {
			fmt.Fprintf(&escaped, "%%%02X", character)
		}
	}
	return escaped.String()
}
