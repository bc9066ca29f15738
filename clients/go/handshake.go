package grapevine

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	// A worker asks for these.
	heartbeatInterval = 5 * time.Second
	messageTimeout    = 20 * time.Second

	frameBytesMax = 1 << 30
)

// Every gateway would give the same answer.
var refusal = regexp.MustCompile(`^(E_BAD_|E_INVALID|E_UNAUTHORIZED|E_AUTH_)`)

// A wire is a socket on which the handshake is done.
//
// go-nsq encodes the commands. Its connections are not used, because they send the secret whether or not TLS has begun.
type wire struct {
	socket    net.Conn
	reader    *bufio.Reader
	creditMax int
}

func dial(ctx context.Context, s *settings, address string, isWorker bool) (*wire, error) {
	socket, err := (&net.Dialer{Timeout: attemptTime}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	w := &wire{socket: socket, reader: bufio.NewReader(socket)}
	// Only a closed socket has no deadline, and the next read reports that.
	_ = socket.SetDeadline(time.Now().Add(attemptTime))
	if err := w.shakeHands(s, address, isWorker); err != nil {
		socket.Close()
		return nil, err
	}
	_ = socket.SetDeadline(time.Time{})
	return w, nil
}

func (w *wire) shakeHands(s *settings, address string, isWorker bool) error {
	offer, err := w.identify(s, isWorker)
	if err != nil {
		return err
	}
	w.creditMax = int(offer.MaxRdyCount)
	if s.tls != nil && !offer.TLSv1 {
		return errors.New("the gateway offers no TLS, which a CA file needs")
	}
	if offer.AuthRequired && s.secret == "" {
		return Refused("E_AUTH_FIRST the gateway needs a secret")
	}
	if offer.TLSv1 {
		if err := w.startTLS(s, address); err != nil {
			return err
		}
	}
	if !offer.AuthRequired {
		return nil
	}
	if err := s.checkWayOfSecret(w.socket); err != nil {
		return err
	}
	_, err = w.exchange(nil, &nsq.Command{Name: []byte("AUTH"), Body: []byte(s.secret)})
	return err
}

func (w *wire) identify(s *settings, isWorker bool) (*nsq.IdentifyResponse, error) {
	// The name only serves the statistics.
	host, _ := os.Hostname()
	wishes := map[string]any{
		"client_id":           strings.Split(host, ".")[0],
		"hostname":            host,
		"user_agent":          "grapevine-go",
		"feature_negotiation": true,
		"precise_errors":      true,
		"tls_v1":              s.tls != nil || s.secret != "",
	}
	if isWorker {
		wishes["heartbeat_interval"] = heartbeatInterval.Milliseconds()
		wishes["msg_timeout"] = messageTimeout.Milliseconds()
	}
	command, err := nsq.Identify(wishes)
	if err != nil {
		return nil, err
	}
	answer, err := w.exchange(nsq.MagicV2, command)
	if err != nil {
		return nil, err
	}
	var offer nsq.IdentifyResponse
	return &offer, json.Unmarshal(answer, &offer)
}

func (w *wire) startTLS(s *settings, address string) error {
	config := &tls.Config{}
	if s.tls != nil {
		config = s.tls.Clone()
	}
	// The address has been dialled, so it has a host.
	config.ServerName, _, _ = net.SplitHostPort(address)
	w.socket = tls.Client(w.socket, config)
	w.reader = bufio.NewReader(w.socket)
	_, err := w.readAnswer()
	return err
}

// exchange sends a command after the prefix, and returns its answer.
func (w *wire) exchange(prefix []byte, command *nsq.Command) ([]byte, error) {
	var output bytes.Buffer
	output.Write(prefix)
	encode(&output, command)
	if _, err := output.WriteTo(w.socket); err != nil {
		return nil, err
	}
	return w.readAnswer()
}

func (w *wire) readAnswer() ([]byte, error) {
	kind, content, err := w.readFrame()
	if err == nil && kind == nsq.FrameTypeError {
		return nil, errorOf(string(content))
	}
	return content, err
}

func (w *wire) readFrame() (kind int32, content []byte, err error) {
	kind, content, err = nsq.ReadUnpackedResponse(w.reader, frameBytesMax)
	if errors.Is(err, io.EOF) {
		err = errClosed
	}
	return kind, content, err
}

// encode returns the size of the command.
func encode(output *bytes.Buffer, command *nsq.Command) int {
	// A buffer takes all.
	size, _ := command.WriteTo(output)
	return int(size)
}

// errorOf gives the meaning of an error frame.
func errorOf(text string) error {
	switch {
	// A full disk concerns only one node.
	case strings.HasSuffix(text, " is full") && !strings.HasSuffix(text, "-max-disk-bytes is full"):
		return fmt.Errorf("%w: %s", ErrQueueFull, text)
	case refusal.MatchString(text) && !strings.HasSuffix(text, "no auth server has answered"):
		return Refused(text)
	}
	return errors.New(text)
}
