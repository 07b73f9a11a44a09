// The choice of a host: the first endpoint that works.
//
// While calls are away from the first endpoint, they also start probes of the earlier ones. So an idle client has no
// goroutine of its own.

package godwit

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"
)

const (
	probeDelayMin = time.Second
	probeDelayMax = 30 * time.Second
	probeTimeout  = 2 * time.Second
)

type hosts struct {
	urls []string
	http *http.Transport

	mutex      sync.Mutex
	current    int
	probing    bool
	changedAt  time.Time // of current, or the end of the last probe
	probeDelay time.Duration
}

// choose returns the index of the host at which a call begins.
func (h *hosts) choose() int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if h.current > 0 && !h.probing && time.Since(h.changedAt) >= h.probeDelay {
		h.probing = true
		go h.probe(h.current)
	}
	return h.current
}

// leave moves calls away from a host that has failed, and returns the next one.
func (h *hosts) leave(host int) int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	next := (host + 1) % len(h.urls)
	if h.current == host {
		if time.Since(h.changedAt) > probeDelayMax {
			h.probeDelay = probeDelayMin
		}
		h.current, h.changedAt = next, time.Now()
	}
	return next
}

func (h *hosts) probe(end int) {
	host := 0
	for host < end && !h.isReady(host) {
		host++
	}
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.probing, h.changedAt = false, time.Now()
	if host < end {
		// A host that is ready but fails calls is tried ever more rarely.
		h.current, h.probeDelay = host, min(2*h.probeDelay, probeDelayMax)
	}
}

func (h *hosts) isReady(host int) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	response, err := h.send(ctx, http.MethodGet, h.urls[host]+"/readyz", http.Header{}, nil)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// send follows no redirect, which could take credentials elsewhere.
func (h *hosts) send(ctx context.Context, verb, url string, header http.Header, body io.Reader) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, verb, url, body)
	if err != nil {
		return nil, err
	}
	request.Header = header
	return h.http.RoundTrip(request)
}

// endpointURL accepts HOST[:PORT], and HTTP URLs without a path.
func endpointURL(endpoint string, secure bool) (string, error) {
	scheme, address, isURL := strings.Cut(strings.TrimSuffix(endpoint, "/"), "://")
	if !isURL {
		scheme, address = "http", scheme
		if secure {
			scheme = "https"
		}
	}
	parsed, err := url.Parse(scheme + "://" + address)
	if err != nil || parsed.Host != address || parsed.Hostname() == "" || strings.Contains(address, ",") ||
		strings.Count(address, ":") > 1 && address[0] != '[' || scheme != "http" && scheme != "https" {
		return "", newError(ErrInvalid, "an endpoint must be HOST:PORT, http://HOST:PORT or https://HOST:PORT")
	}
	if secure && scheme == "http" {
		return "", newError(ErrInvalid, "credentials and certificates need https, unlike %s", endpoint)
	}
	if !isURL && parsed.Port() == "" {
		address = net.JoinHostPort(parsed.Hostname(), "7420")
	}
	return scheme + "://" + address, nil
}
