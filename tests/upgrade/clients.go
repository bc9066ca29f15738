package main

import (
	"errors"
	"strings"
	"time"

	"github.com/nsqio/go-nsq"
)

// The settings with which a client gets in.
func (nodes cluster) config() *nsq.Config {
	config := nsq.NewConfig()
	if guards := nodes[0].guards; guards != nil {
		config.TlsV1, config.TlsConfig, config.AuthSecret = true, guards.tls, clientSecret
	}
	return config
}

// One producer for each node.
func (nodes cluster) producers() (producers []*nsq.Producer) {
	for _, node := range nodes {
		producer, err := nsq.NewProducer(node.host+":4150", nodes.config())
		must(err)
		producer.SetLogger(nil, nsq.LogLevelError)
		producers = append(producers, producer)
	}
	return producers
}

func stopAll(producers []*nsq.Producer) {
	for _, producer := range producers {
		producer.Stop()
	}
}

// A node that stops says "exiting" before it closes the connection, as nsqd does. That is no refusal, and
// neither is the answer of a node that drains.
func isRefusal(err error) bool {
	if !errors.As(err, &nsq.ErrProtocol{}) {
		return false
	}
	return !strings.HasSuffix(err.Error(), " failed exiting") && !strings.Contains(err.Error(), " failed draining")
}

// The log of go-nsq, which is the only place where a consumer tells of an error frame.
type consumerLog struct{}

func (consumerLog) Output(_ int, line string) error {
	if strings.Contains(line, "protocol error") {
		fail("a client has logged: %s", line)
	}
	return nil
}

// A consumer that finds the nodes by their lookups.
func (nodes cluster) consumer(topic, channel string, config *nsq.Config, handle func(*nsq.Message)) *nsq.Consumer {
	consumer := unconnectedConsumer(topic, channel, config, handle)
	for _, node := range nodes {
		must(consumer.ConnectToNSQLookupd(node.host + ":4161"))
	}
	return consumer
}

// It finishes each message that `handle` does not requeue.
func unconnectedConsumer(topic, channel string, config *nsq.Config, handle func(*nsq.Message)) *nsq.Consumer {
	config.MaxInFlight, config.MaxAttempts, config.LookupdPollInterval = 300, 0, 200*time.Millisecond
	consumer, err := nsq.NewConsumer(topic, channel, config)
	must(err)
	consumer.SetLogger(consumerLog{}, nsq.LogLevelError)
	consumer.AddHandler(nsq.HandlerFunc(func(m *nsq.Message) error {
		handle(m)
		return nil
	}))
	return consumer
}

func stopConsumers(consumers []*nsq.Consumer) {
	for _, consumer := range consumers {
		consumer.Stop()
		<-consumer.StopChan
	}
}
