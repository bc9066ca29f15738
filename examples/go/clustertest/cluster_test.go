package clustertest

import (
	"testing"
	"time"

	"github.com/nsqio/go-nsq"
)

func TestAJobSurvivesItsNode(t *testing.T) {
	cluster := Start(t, "-safety=machine")
	config := nsq.NewConfig()
	config.MaxAttempts = 0

	producer, err := nsq.NewProducer(cluster.Nodes[0].GatewayTCP, config)
	check(t, err)
	check(t, producer.Publish("jobs", []byte("hello")))
	producer.Stop()

	cluster.Do(t, "kill n1")

	consumer, err := nsq.NewConsumer("jobs", "workers", config)
	check(t, err)
	defer consumer.Stop()
	jobs := make(chan string, 10)
	consumer.AddHandler(nsq.HandlerFunc(func(message *nsq.Message) error {
		jobs <- string(message.Body)
		return nil
	}))
	check(t, consumer.ConnectToNSQLookupd(cluster.Nodes[1].GatewayHTTP))
	select {
	case job := <-jobs:
		if job != "hello" {
			t.Fatalf("the job is %q", job)
		}
	case <-time.After(2 * time.Minute):
		t.Fatal("the job did not arrive")
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
