package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"net/http"
	"os"

	"github.com/nsqio/go-nsq"
)

// Grapevine, through the gateways of its nodes.
type nsqSystem struct {
	gateways []string
	httpURL  string
	tls      *tls.Config // nil without TLS
}

// With a caFile, all connections use TLS, and httpAddress must be that of HTTPS.
func newNSQ(gateways []string, httpAddress string, caFile string) *nsqSystem {
	if caFile == "" {
		return &nsqSystem{gateways: gateways, httpURL: "http://" + httpAddress}
	}
	trusted := x509.NewCertPool()
	if !trusted.AppendCertsFromPEM(must(os.ReadFile(caFile))) {
		log.Fatalf("%s has no certificate", caFile)
	}
	return &nsqSystem{gateways: gateways, httpURL: "https://" + httpAddress, tls: &tls.Config{RootCAs: trusted}}
}

func (s *nsqSystem) config() *nsq.Config {
	config := nsq.NewConfig()
	config.TlsV1 = s.tls != nil
	config.TlsConfig = s.tls
	return config
}

func (s *nsqSystem) create(topic string) {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: s.tls, DisableKeepAlives: true}}
	answer := must(client.Post(s.httpURL+"/cluster/create?channel=workers&topic="+topic, "", nil))
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		log.Fatalf("cannot create %s: %s", topic, answer.Status)
	}
}

// A topic without order has no leader: each node stores what is published to it.
func (s *nsqSystem) leader(string) int {
	return 0
}

func (s *nsqSystem) deliverer(topic string) int {
	return s.leader(topic)
}

func (s *nsqSystem) publisher(node int, acknowledged func([]byte)) func(string, []byte) {
	producer := must(nsq.NewProducer(s.gateways[node], s.config()))
	producer.SetLogger(nil, nsq.LogLevelError)
	check(producer.Ping())
	answers := make(chan *nsq.ProducerTransaction, 1024)
	go func() {
		for answer := range answers {
			check(answer.Error)
			acknowledged(answer.Args[0].([]byte))
		}
	}()
	return func(topic string, body []byte) {
		check(producer.PublishAsync(topic, body, answers, body))
	}
}

func (s *nsqSystem) consume(node int, topic string, handle func([]byte)) error {
	config := s.config()
	config.MaxInFlight = inFlightMax
	consumer := must(nsq.NewConsumer(topic, "workers", config))
	consumer.SetLogger(nil, nsq.LogLevelError)
	consumer.AddHandler(nsq.HandlerFunc(func(message *nsq.Message) error {
		handle(message.Body)
		return nil
	}))
	return consumer.ConnectToNSQD(s.gateways[node])
}
