// Calls the Go package as the test says. README.md has the commands and the events.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"grapevine"
)

type settings struct {
	Gateways               []string
	CAFile                 string `json:"ca_file"`
	CertFile               string `json:"cert_file"`
	KeyFile                string `json:"key_file"`
	Secret                 string
	AllowUnencryptedSecret bool    `json:"allow_unencrypted_secret"`
	RetryTime              float64 `json:"retry_time"`
}

type command struct {
	Call, Name, Topic, Body, Key, ID, Outcome string
	Delay                                     float64
	Count, Concurrency                        int
	ShutdownTime                              float64 `json:"shutdown_time"`
}

type fields = map[string]any

var (
	cluster   grapevine.Cluster
	publisher *grapevine.Publisher
	// A channel for each running job.
	outcomes sync.Map

	errorOfOutcome = map[string]error{
		"hopeless": grapevine.Hopeless("no such user"),
		"later":    grapevine.RetryAfter(10 * time.Minute),
		"failed":   errors.New("it has failed"),
	}
)

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }

func report(event, name string, others fields) {
	others["event"] = event
	others["name"] = name
	line, _ := json.Marshal(others)
	fmt.Println(string(line))
}

func handleBody(body []byte) error {
	report("started", string(body), fields{})
	return nil
}

func handleJob(ctx context.Context, job grapevine.Job) error {
	name := string(job.Body)
	ended := make(chan string, 1)
	outcomes.Store(name, ended)
	report("started", name, fields{"id": job.ID, "attempt": job.Attempt})
	select {
	case outcome := <-ended:
		if outcome == "mistake" {
			fmt.Println(job.Body[len(job.Body)])
		}
		return errorOfOutcome[outcome]
	case <-ctx.Done():
		report("aborted", name, fields{})
		return errorOfOutcome[<-ended]
	}
}

func publishAtOnce(c command) error {
	if c.Count == 0 {
		c.Count = 1
	}
	body := []byte(c.Body)
	options := grapevine.PublishOptions{Delay: seconds(c.Delay), Key: c.Key, ID: c.ID}
	results := make(chan error, c.Count)
	for i := 0; i < c.Count; i++ {
		go func() {
			if options == (grapevine.PublishOptions{}) {
				results <- publisher.Publish(c.Topic, body)
			} else {
				results <- publisher.PublishWith(context.Background(), c.Topic, body, options)
			}
		}()
	}
	for i := 0; i < c.Count; i++ {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

func call(c command) (any, error) {
	ctx := context.Background()
	switch c.Call {
	case "publish":
		return "ok", publishAtOnce(c)
	case "find":
		status, err := publisher.Find(ctx, c.Topic, "work", c.ID)
		found := fields{"state": status.State, "attempts": status.Attempts, "due": 0}
		if !status.Due.IsZero() {
			found["due"] = float64(status.Due.UnixMilli()) / 1000
		}
		return found, err
	case "cancel":
		return publisher.Cancel(ctx, c.Topic, "work", c.ID)
	case "work_on_bodies":
		return "ok", grapevine.Work(c.Topic, "work", handleBody, 1)
	default:
		worker := grapevine.Worker{
			Topic:        c.Topic,
			Channel:      "work",
			Handler:      handleJob,
			Concurrency:  c.Concurrency,
			ShutdownTime: seconds(c.ShutdownTime),
			Cluster:      cluster,
		}
		if c.Call == "work_blocking" {
			worker.Handler = func(_ context.Context, job grapevine.Job) error {
				defer time.Sleep(seconds(c.Delay))
				return handleBody(job.Body)
			}
		}
		return "ok", worker.Run()
	}
}

func answer(c command) {
	value, err := call(c)
	var refused grapevine.Refused
	switch {
	case err == nil:
		report("returned", c.Name, fields{"value": value})
	case errors.As(err, &refused):
		report("returned", c.Name, fields{"value": "refused", "error": err.Error()})
	case errors.Is(err, grapevine.ErrQueueFull):
		report("returned", c.Name, fields{"value": "queue_full"})
	case errors.Is(err, grapevine.ErrUnavailable):
		report("returned", c.Name, fields{"value": "unavailable", "error": err.Error()})
	default:
		log.Fatal(err)
	}
}

func main() {
	log.SetFlags(0)
	var s settings
	err := json.Unmarshal([]byte(os.Args[1]), &s)
	if err != nil {
		log.Fatal(err)
	}
	cluster = grapevine.Cluster{
		Gateways:               s.Gateways,
		CAFile:                 s.CAFile,
		CertFile:               s.CertFile,
		KeyFile:                s.KeyFile,
		Secret:                 s.Secret,
		AllowUnencryptedSecret: s.AllowUnencryptedSecret,
		RetryTime:              seconds(s.RetryTime),
	}
	if publisher, err = cluster.NewPublisher(); err != nil {
		log.Fatal(err)
	}
	defer publisher.Close()

	var calls sync.WaitGroup
	defer calls.Wait()
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		if err := input.Decode(&c); err != nil {
			log.Fatal(err)
		}
		if c.Call == "end" {
			ended, _ := outcomes.Load(c.Name)
			ended.(chan string) <- c.Outcome
			continue
		}
		calls.Add(1)
		go func() {
			defer calls.Done()
			answer(c)
		}()
	}
}
