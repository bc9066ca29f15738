package main

import (
	"context"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// NATS JetStream, with a stream of three replicas for each topic.
type jetStream struct {
	nodes       []string
	connections map[int]jetstream.JetStream
}

func newJetStream(nodes []string) *jetStream {
	return &jetStream{nodes, map[int]jetstream.JetStream{}}
}

func (s *jetStream) at(node int) jetstream.JetStream {
	if s.connections[node] == nil {
		s.connections[node] = must(jetstream.New(must(nats.Connect(s.nodes[node]))))
	}
	return s.connections[node]
}

func (s *jetStream) create(topic string) {
	var err error
	// New servers refuse until they have elected a leader.
	for start := time.Now(); time.Since(start) < waitMax; time.Sleep(200 * time.Millisecond) {
		if _, err = s.at(0).CreateStream(context.Background(), jetstream.StreamConfig{Name: topic, Replicas: 3}); err == nil {
			break
		}
	}
	check(err)
	config := jetstream.ConsumerConfig{Durable: "workers", AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: inFlightMax}
	must(s.at(0).CreateConsumer(context.Background(), topic, config))
}

// The servers are named after their index.
func (s *jetStream) leader(topic string) int {
	stream := must(s.at(0).Stream(context.Background(), topic))
	return must(strconv.Atoi(stream.CachedInfo().Cluster.Leader))
}

// A group of workers has a leader of its own.
func (s *jetStream) deliverer(topic string) int {
	consumer := must(s.at(0).Consumer(context.Background(), topic, "workers"))
	return must(strconv.Atoi(consumer.CachedInfo().Cluster.Leader))
}

func (s *jetStream) publisher(node int, acknowledged func([]byte)) func(string, []byte) {
	stream := must(jetstream.New(must(nats.Connect(s.nodes[node])),
		jetstream.WithPublishAsyncMaxPending(1<<20),
		jetstream.WithPublishAsyncAckHandler(func(_ jetstream.JetStream, sent *nats.Msg, _ *jetstream.PubAck) {
			acknowledged(sent.Data)
		}),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) {
			check(err)
		})))
	return func(topic string, body []byte) {
		must(stream.PublishAsync(topic, body))
	}
}

func (s *jetStream) consume(node int, topic string, handle func([]byte)) error {
	// A request to a dead leader gets no answer, so the limits are the shortest that make sense.
	limit, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	consumer, err := s.at(node).Consumer(limit, topic, "workers")
	if err != nil {
		return err
	}
	work := func(message jetstream.Msg) {
		handle(message.Data())
		check(message.Ack())
	}
	_, err = consumer.Consume(work, jetstream.PullMaxMessages(inFlightMax), jetstream.PullExpiry(time.Second))
	return err
}
