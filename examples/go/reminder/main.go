// Publishes a delayed job, and runs it.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"grapevine"
)

func remind(ctx context.Context, job grapevine.Job) error {
	fmt.Printf("%s in attempt %d\n", job.Body, job.Attempt)
	return nil
}

func main() {
	publisher, err := grapevine.NewPublisher()
	if err != nil {
		log.Fatal(err)
	}
	options := grapevine.PublishOptions{Delay: 2 * time.Second, Key: "ann", ID: "call-17"}
	if err := publisher.PublishWith(context.Background(), "reminders", []byte("call Ann"), options); err != nil {
		log.Fatal(err)
	}
	worker := grapevine.Worker{Topic: "reminders", Channel: "send", Handler: remind, Concurrency: 12}
	if err := worker.Run(); err != nil {
		log.Fatal(err)
	}
}
