// Package grapevine publishes and runs jobs on a Grapevine cluster.
package grapevine

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// MaxJobBytes is the default of the nodes' max_msg_size.
const MaxJobBytes = 1 << 20

const (
	// For one attempt to connect or to publish.
	attemptTime = 5 * time.Second
	retryPause  = 500 * time.Millisecond
)

// Getenv returns an environment variable, or the fallback if it is empty.
func Getenv(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}

// A Cluster has the settings that publishers and workers share. Without the variables of the environment, its zero
// value suits `grapevine cluster`.
type Cluster struct {
	// Each is HOST, HOST:PORT or HOST:PORT:HTTP_PORT. The default is the list in GATEWAYS, or else 127.0.0.1.
	Gateways []string
	// With it, nothing goes on without TLS. The default is CA_FILE.
	CAFile string
	// For mutual TLS.
	CertFile, KeyFile string
	// The default is the content of SECRET_FILE.
	Secret string
	// Whether a gateway without TLS on another machine gets the secret. ALLOW_UNENCRYPTED_SECRET=1 sets it too.
	AllowUnencryptedSecret bool
	// How long a publisher repeats a request. The default is a minute.
	RetryTime time.Duration
	// The default is the standard logger.
	Log *log.Logger
}

type gateway struct {
	tcp, http string
}

// settings are those of a Cluster, with its defaults and the content of its files.
type settings struct {
	gateways []gateway
	// It is nil without a CA file.
	tls                     *tls.Config
	secret                  string
	allowsUnencryptedSecret bool
	retryTime               time.Duration
	log                     *log.Logger
}

func (c Cluster) settings() (*settings, error) {
	s := &settings{secret: c.Secret, retryTime: c.RetryTime, log: c.Log}
	s.allowsUnencryptedSecret = c.AllowUnencryptedSecret || os.Getenv("ALLOW_UNENCRYPTED_SECRET") == "1"
	if s.retryTime == 0 {
		s.retryTime = time.Minute
	}
	if s.log == nil {
		s.log = log.Default()
	}
	if len(c.Gateways) == 0 {
		c.Gateways = strings.Split(Getenv("GATEWAYS", "127.0.0.1"), ",")
	}
	for _, address := range c.Gateways {
		parsed, err := parseGateway(address)
		if err != nil {
			return nil, err
		}
		s.gateways = append(s.gateways, parsed)
	}
	if path := os.Getenv("SECRET_FILE"); s.secret == "" && path != "" {
		secret, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("SECRET_FILE: %w", err)
		}
		// The file may end in a newline, which is not a part of the secret.
		s.secret = strings.TrimSpace(string(secret))
	}
	var err error
	s.tls, err = c.readTLS()
	return s, err
}

// checkWayOfSecret returns an error unless a gateway that asks for the secret may get it on this socket.
func (s *settings) checkWayOfSecret(socket net.Conn) error {
	_, isEncrypted := socket.(*tls.Conn)
	if isEncrypted || s.allowsUnencryptedSecret || socket.RemoteAddr().(*net.TCPAddr).IP.IsLoopback() {
		return nil
	}
	return errors.New("the gateway wants the secret but offers no TLS; ALLOW_UNENCRYPTED_SECRET=1 would send it anyway")
}

func (c Cluster) readTLS() (*tls.Config, error) {
	if c.CAFile == "" {
		c.CAFile = os.Getenv("CA_FILE")
	}
	if c.CAFile == "" {
		if c.CertFile != "" {
			return nil, errors.New("CertFile needs a CAFile")
		}
		return nil, nil
	}
	ca, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, fmt.Errorf("the CA: %w", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%s has no certificate", c.CAFile)
	}
	if c.CertFile != "" {
		certificate, err := tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

var gatewayPattern = regexp.MustCompile(`^(\[[^\]]+\]|[^:\[\]/\s]+)(?::(\d{1,5}))?(?::(\d{1,5}))?$`)

func parseGateway(address string) (gateway, error) {
	invalid := fmt.Errorf("the gateway %q is not HOST, HOST:PORT or HOST:PORT:HTTP_PORT", address)
	parts := gatewayPattern.FindStringSubmatch(strings.TrimSpace(address))
	if parts == nil {
		return gateway{}, invalid
	}
	tcpPort := numberOr(parts[2], 4155)
	httpPort := numberOr(parts[3], tcpPort+1)
	if tcpPort < 1 || tcpPort > 65535 || httpPort < 1 || httpPort > 65535 {
		return gateway{}, invalid
	}
	host := strings.Trim(parts[1], "[]")
	return gateway{
		tcp:  net.JoinHostPort(host, strconv.Itoa(tcpPort)),
		http: net.JoinHostPort(host, strconv.Itoa(httpPort)),
	}, nil
}

func numberOr(text string, fallback int) int {
	if number, err := strconv.Atoi(text); err == nil {
		return number
	}
	return fallback
}

// sleep returns early, with an error, if the context ends.
func sleep(ctx context.Context, duration time.Duration) error {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
