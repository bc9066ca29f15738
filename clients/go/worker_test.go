package grapevine

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/nsqio/go-nsq"
)

func resultOf(err error) error {
	r := run{Handler: func(context.Context, Job) error { return err }}
	return r.callHandler(&delivery{message: &nsq.Message{}})
}

func TestTheErrorOfAHandlerIsUnwrappedSafely(t *testing.T) {
	if err := resultOf(fmt.Errorf("the mail: %w", Hopeless("no user"))); err != Hopeless("no user") {
		t.Error(err)
	}
	var typedNil *os.PathError
	if err := resultOf(typedNil); err == nil || !strings.HasPrefix(err.Error(), "panic") {
		t.Error(err)
	}
}
