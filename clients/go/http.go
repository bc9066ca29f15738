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
	"sync/atomic"
	"time"
)

// A gateway may search for a job for 20 s.
const requestTime = 25 * time.Second

const probeTime = 2 * time.Second

// httpAPI sends the requests for which NSQ's protocol has no command. It stays with one gateway until that fails.
type httpAPI struct {
	settings *settings
	client   *http.Client
	current  atomic.Int32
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

func newHTTPAPI(s *settings) *httpAPI {
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: attemptTime}).DialContext,
		TLSClientConfig:     s.tls,
		TLSHandshakeTimeout: attemptTime,
		// If an old connection fails, nobody knows whether the gateway has got the request.
		DisableKeepAlives: true,
	}
	return &httpAPI{settings: s, client: &http.Client{Timeout: requestTime, Transport: transport}}
}

// post repeats a request until its status is below 500. isInDoubt says whether an attempt has failed that a gateway may
// have carried out.
func (h *httpAPI) post(
	ctx context.Context, path string, query url.Values, retryTime time.Duration,
) (answer httpAnswer, isInDoubt bool, err error) {
	deadline := time.Now().Add(retryTime)
	var wasSent atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { wasSent.Store(true) },
	})
	for {
		index := h.current.Load()
		address := h.settings.gateways[index].http
		answer, err = h.postOnce(ctx, address+path+"?"+query.Encode())
		if err == nil {
			return answer, isInDoubt, nil
		}
		isInDoubt = wasSent.Load()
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
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, h.scheme()+address+"/health/ready", nil)
	if err != nil {
		return false
	}
	response, err := h.client.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

func (h *httpAPI) scheme() string {
	if h.settings.tls != nil {
		return "https://"
	}
	return "http://"
}

func (h *httpAPI) postOnce(ctx context.Context, target string) (httpAnswer, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, h.scheme()+target, nil)
	if err != nil {
		return httpAnswer{}, err
	}
	if h.settings.secret != "" {
		request.Header.Set("Authorization", "Bearer "+h.settings.secret)
	}
	response, err := h.client.Do(request)
	if err != nil {
		// The outer error repeats the whole URL.
		return httpAnswer{}, errors.Unwrap(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	answer := httpAnswer{status: response.StatusCode}
	if err == nil && strings.HasPrefix(string(body), "{") {
		err = json.Unmarshal(body, &answer)
	}
	if err == nil && answer.status >= 500 {
		err = errors.New(answer.String())
	}
	return answer, err
}
