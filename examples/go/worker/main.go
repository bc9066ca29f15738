// Passes each job to a mail service.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"grapevine"
)

const concurrency = 12

var mailURL = os.Getenv("MAIL_URL")
var client = &http.Client{Timeout: 5 * time.Minute}

func sendMail(ctx context.Context, job grapevine.Job) error {
	var mail struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(job.Body, &mail); err != nil || mail.ID == "" {
		return grapevine.Hopeless("the job is not a JSON object with an id")
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, mailURL, bytes.NewReader(job.Body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	// A job can come twice. The service recognises that by the key.
	request.Header.Set("Idempotency-Key", mail.ID)
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode == 400 || response.StatusCode == 422:
		return grapevine.Hopeless(text)
	case response.StatusCode >= 300:
		return errors.New(response.Status)
	}
	return nil
}

func main() {
	if mailURL == "" {
		log.Fatal("MAIL_URL is not set")
	}
	topic := grapevine.Getenv("TOPIC", "emails")
	worker := grapevine.Worker{Topic: topic, Channel: "send", Handler: sendMail, Concurrency: concurrency}
	if err := worker.Run(); err != nil {
		log.Fatal(err)
	}
}
