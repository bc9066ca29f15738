package grapevine

import (
	"errors"
	"fmt"
	"time"
)

// Hopeless is a handler's error for a job that would fail in the same way at every attempt.
type Hopeless string

func (reason Hopeless) Error() string { return string(reason) }

// RetryAfter is a handler's error to get the job again later. It costs an attempt, and a longer backoff of the policy
// wins.
type RetryAfter time.Duration

func (delay RetryAfter) Error() string {
	return "it asks for a delay of " + time.Duration(delay).String()
}

// Refused says that the job, the request or the secret is wrong, so that no repetition would help.
type Refused string

func (reason Refused) Error() string { return string(reason) }

func isRefused(err error) bool {
	_, ok := errors.AsType[Refused](err)
	return ok
}

// ErrUnavailable says that no gateway has confirmed a request in time. It may still have been carried out.
var ErrUnavailable = errors.New("no gateway has confirmed the request")

// ErrQueueFull says that the queue has reached a limit of its policy. The job may fit when workers have caught up. It
// wraps ErrUnavailable.
var ErrQueueFull = fmt.Errorf("%w, because its queue is full", ErrUnavailable)
