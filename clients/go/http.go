package grapevine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A gateway may search for a job for 20 s.
const requestTime = 25 * time.Second

const (
	probeTime      = 2 * time.Second
	answerBytesMax = 16 << 20
)

// httpAPI sends the requests for which NSQ's protocol has no command. It stays with one gateway until that fails.
type httpAPI struct {
	settings *settings
	current  atomic.Int32
	// The addresses that have asked for TLS, and for the secret.
	withTLS, wantingSecret sync.Map
}

// A way says how a request goes to a gateway.
type way struct {
	address           string
	hasTLS, hasSecret bool
}

type httpAnswer struct {
	status int
	Code   string `json:"message"`
	Reason string
	Jobs   []struct {
		State    JobState
		Attempts int
		Due      int64
	}
}

func (a httpAnswer) String() string {
	return strings.TrimSpace(fmt.Sprintf("%d %s %s", a.status, a.Code, a.Reason))
}

func (a httpAnswer) check() error {
	if a.status != http.StatusOK {
		return Refused(a.String())
	}
	return nil
}

func newHTTPAPI(s *settings) *httpAPI { return &httpAPI{settings: s} }

// post repeats a request until its status is below 500. isInDoubt says whether an attempt has failed that a gateway may
// have carried out.
func (h *httpAPI) post(
	ctx context.Context, path string, query url.Values, retryTime time.Duration,
) (answer httpAnswer, isInDoubt bool, err error) {
	deadline := time.Now().Add(retryTime)
	var wasSent atomic.Bool
	for {
		index := h.current.Load()
		address := h.settings.gateways[index].http
		answer, err = h.attempt(ctx, address, path+"?"+query.Encode(), &wasSent)
		if err == nil {
			return answer, isInDoubt, nil
		}
		isInDoubt = isInDoubt || wasSent.Load()
		if ctx.Err() != nil {
			return answer, isInDoubt, ctx.Err()
		}
		h.current.Store((index + 1) % int32(len(h.settings.gateways)))
		if time.Now().After(deadline) {
			return answer, isInDoubt, fmt.Errorf("%w: %s: %v", ErrUnavailable, address, err)
		}
		h.settings.log.Printf("%s: %v", address, err)
		if err := sleep(ctx, retryPause); err != nil {
			return answer, isInDoubt, err
		}
	}
}

// isReady says whether a load balancer would send clients to the gateway with this HTTP address.
func (h *httpAPI) isReady(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "/health/ready", nil)
	if err != nil {
		return false
	}
	answer, err := h.send(way{address: address, hasTLS: h.settings.tls != nil}, request)
	return err == nil && answer.status == http.StatusOK
}

// attempt sends the secret only after the gateway has asked for it, and with TLS if the gateway has that. wasSent says
// whether its last request may have reached the gateway.
func (h *httpAPI) attempt(ctx context.Context, address, target string, wasSent *atomic.Bool) (httpAnswer, error) {
	_, hasTLS := h.withTLS.Load(address)
	_, hasSecret := h.wantingSecret.Load(address)
	w := way{address: address, hasTLS: hasTLS || h.settings.tls != nil, hasSecret: hasSecret}

	wasSent.Store(false)
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { wasSent.Store(true) }}
	request, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), http.MethodPost, target, nil)
	if err != nil {
		return httpAnswer{}, err
	}
	if h.settings.secret != "" {
		// A gateway that has TLS then says so, also where that is optional.
		request.Header.Set("X-NSQ-TLS", "required")
	}
	answer, err := h.send(w, request)
	switch {
	case err != nil || h.settings.secret == "":
		return answer, err
	case answer.Code == "TLS_REQUIRED" && !w.hasTLS:
		h.withTLS.Store(address, true)
	case answer.status == http.StatusUnauthorized && !w.hasSecret:
		h.wantingSecret.Store(address, true)
	default:
		return answer, nil
	}
	return h.attempt(ctx, address, target, wasSent)
}

// send completes a request that has only a path, and follows no redirect.
func (h *httpAPI) send(w way, request *http.Request) (httpAnswer, error) {
	request.URL.Scheme, request.URL.Host = "http", w.address
	if w.hasTLS {
		request.URL.Scheme = "https"
	}
	if w.hasSecret {
		request.Header.Set("Authorization", "Bearer "+h.settings.secret)
	}
	ctx, cancel := context.WithTimeout(request.Context(), requestTime)
	defer cancel()
	response, err := h.transport(w).RoundTrip(request.WithContext(ctx))
	if err != nil {
		return httpAnswer{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, answerBytesMax))
	answer := httpAnswer{status: response.StatusCode}
	if err == nil && strings.HasPrefix(string(body), "{") {
		err = json.Unmarshal(body, &answer)
	}
	if err == nil && answer.status >= 500 {
		err = errors.New(answer.String())
	}
	return answer, err
}

func (h *httpAPI) transport(w way) *http.Transport {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := (&net.Dialer{Timeout: attemptTime}).DialContext(ctx, network, address)
		if err != nil || w.hasTLS || !w.hasSecret {
			return socket, err
		}
		if err := h.settings.checkWayOfSecret(socket); err != nil {
			socket.Close()
			return nil, err
		}
		return socket, nil
	}
	return &http.Transport{
		DialContext:         dial,
		TLSClientConfig:     h.settings.tls,
		TLSHandshakeTimeout: attemptTime,
		// If an old connection fails, nobody knows whether the gateway has got the request.
		DisableKeepAlives: true,
	}
}
