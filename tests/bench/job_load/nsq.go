package main

import (
	"log"
	"net/http"

	"github.com/nsqio/go-nsq"
)

// Grapevine, through the gateways of its nodes.
type nsqSystem struct {
	gateways []string
	http     string
}

func (s *nsqSystem) create(topic string) {
	answer := must(http.Post("http://"+s.http+"/cluster/create?channel=workers&topic="+topic, "", nil))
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
	producer := must(nsq.NewProducer(s.gateways[node], nsq.NewConfig()))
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
	config := nsq.NewConfig()
	config.MaxInFlight = inFlightMax
	consumer := must(nsq.NewConsumer(topic, "workers", config))
	consumer.SetLogger(nil, nsq.LogLevelError)
	consumer.AddHandler(nsq.HandlerFunc(func(message *nsq.Message) error {
		handle(message.Body)
		return nil
	}))
	return consumer.ConnectToNSQD(s.gateways[node])
}
