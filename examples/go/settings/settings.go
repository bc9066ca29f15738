// Package settings has what the publisher and the worker need to reach the cluster.
package settings

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/nsqio/go-nsq"
)

// Settings come from the environment.
type Settings struct {
	Topic  string
	Secret string
	TLS    *tls.Config
	hosts  []string
}

// Read reads the environment, and the files that it names.
func Read() (*Settings, error) {
	hosts := os.Getenv("GATEWAYS")
	if hosts == "" {
		return nil, errors.New("GATEWAYS must name hosts, such as n1,n2,n3")
	}
	ca, err := os.ReadFile(os.Getenv("CA_FILE"))
	if err != nil {
		return nil, fmt.Errorf("CA_FILE: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, errors.New("CA_FILE has no certificate")
	}
	secret, err := os.ReadFile(os.Getenv("SECRET_FILE"))
	if err != nil {
		return nil, fmt.Errorf("SECRET_FILE: %w", err)
	}
	topic := os.Getenv("TOPIC")
	if topic == "" {
		topic = "emails"
	}
	return &Settings{
		Topic: topic,
		// The file may end in a newline, which is not a part of the secret.
		Secret: strings.TrimSpace(string(secret)),
		TLS:    &tls.Config{RootCAs: roots},
		hosts:  strings.Split(hosts, ","),
	}, nil
}

// Gateways returns the address of this port at each gateway.
func (s *Settings) Gateways(port string) []string {
	var addresses []string
	for _, host := range s.hosts {
		addresses = append(addresses, net.JoinHostPort(host, port))
	}
	return addresses
}

// Config returns go-nsq's settings for TLS and the secret.
func (s *Settings) Config() *nsq.Config {
	config := nsq.NewConfig()
	config.TlsV1 = true
	config.TlsConfig = s.TLS
	config.AuthSecret = s.Secret
	// By default, go-nsq sends the secret with every lookup, which is not encrypted.
	config.LookupdAuthorization = false
	return config
}
