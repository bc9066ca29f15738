// A consumer of ../../waits with go-nsq's default settings. Its arguments are a topic, a channel and lookup addresses.
// It prints each body on a line.
package main

import (
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/nsqio/go-nsq"
)

func main() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)

	consumer, err := nsq.NewConsumer(os.Args[1], os.Args[2], nsq.NewConfig())
	if err != nil {
		log.Fatal(err)
	}
	consumer.AddHandler(nsq.HandlerFunc(func(message *nsq.Message) error {
		_, err := fmt.Printf("%s\n", message.Body)
		return err
	}))
	if err := consumer.ConnectToNSQLookupds(os.Args[3:]); err != nil {
		log.Fatal(err)
	}

	<-signals
	consumer.Stop()
	<-consumer.StopChan
}
