package main

import (
	"log"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"
)

// RabbitMQ, with a quorum queue for each topic.
type rabbitMQ struct {
	nodes       []string
	connections map[int]*amqp.Connection
}

func newRabbitMQ(nodes []string) *rabbitMQ {
	return &rabbitMQ{nodes, map[int]*amqp.Connection{}}
}

func (s *rabbitMQ) channelAt(node int) *amqp.Channel {
	if s.connections[node] == nil || s.connections[node].IsClosed() {
		s.connections[node] = must(amqp.Dial("amqp://" + s.nodes[node]))
	}
	return must(s.connections[node].Channel())
}

func (s *rabbitMQ) create(topic string) {
	channel := s.channelAt(0)
	defer channel.Close()
	must(channel.QueueDeclare(topic, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}))
}

// The node at which a queue was declared leads it.
func (s *rabbitMQ) leader(string) int {
	return 0
}

func (s *rabbitMQ) deliverer(topic string) int {
	return s.leader(topic)
}

func (s *rabbitMQ) publisher(node int, acknowledged func([]byte)) func(string, []byte) {
	channel := s.channelAt(node)
	check(channel.Confirm(false))
	var sent sync.Map // bodies by their delivery tag
	confirmations := channel.NotifyPublish(make(chan amqp.Confirmation, 1024))
	go func() {
		for confirmation := range confirmations {
			if !confirmation.Ack {
				log.Fatal("RabbitMQ has refused a message")
			}
			body, _ := sent.LoadAndDelete(confirmation.DeliveryTag)
			acknowledged(body.([]byte))
		}
	}()
	return func(topic string, body []byte) {
		sent.Store(channel.GetNextPublishSeqNo(), body)
		check(channel.Publish("", topic, false, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}))
	}
}

func (s *rabbitMQ) consume(node int, topic string, handle func([]byte)) error {
	channel := s.channelAt(node)
	check(channel.Qos(inFlightMax, 0, false))
	deliveries, err := channel.Consume(topic, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	go func() {
		for delivery := range deliveries {
			handle(delivery.Body)
			check(delivery.Ack(false))
		}
	}()
	return nil
}
