package grapevine

import (
	"context"
	"net/url"
	"time"
)

// A JobState is what Find says of a job.
type JobState string

const (
	JobWaiting  JobState = "waiting"
	JobDeferred JobState = "deferred"
	JobRunning  JobState = "running"
	// JobPaused says that its paused topic holds it back.
	JobPaused JobState = "paused"
	// JobNotFound says that it is finished, cancelled or a dead letter, or was never published.
	JobNotFound JobState = "not_found"
)

// A JobStatus is the result of Find.
type JobStatus struct {
	State    JobState
	Attempts int
	// The end of its delay, or of its timeout if it is running. Otherwise it is zero.
	Due time.Time
}

// A CancelResult says whether a job was cancelled, or why not.
type CancelResult string

const (
	// Cancelled says that the job will not run.
	Cancelled      CancelResult = "cancelled"
	CancelRunning  CancelResult = "running"
	CancelPaused   CancelResult = "paused"
	CancelNotFound CancelResult = "not_found"
	// CancelUnknown says that an attempt got no clear answer. It may have cancelled the job, or the job may have run or
	// may still run.
	CancelUnknown CancelResult = "unknown"
)

var stateOfCode = map[string]JobState{
	"JOB_IS_RUNNING":  JobRunning,
	"TOPIC_IS_PAUSED": JobPaused,
	"JOB_NOT_FOUND":   JobNotFound,
}

// Find finds a job by the id with which it was published. The topic needs the policy `once`.
func (p *Publisher) Find(ctx context.Context, topic, channel, id string) (JobStatus, error) {
	query := url.Values{"topic": {topic}, "channel": {channel}, "job_id": {id}}
	answer, _, err := p.http.post(ctx, "/message/find", query, p.settings.retryTime)
	if err != nil {
		return JobStatus{}, err
	}
	if state, ok := stateOfCode[answer.Code]; ok {
		return JobStatus{State: state}, nil
	}
	if len(answer.Jobs) == 0 {
		return JobStatus{}, Refused(answer.String())
	}
	job := answer.Jobs[0]
	status := JobStatus{State: job.State, Attempts: job.Attempts}
	if job.State == "in_flight" {
		status.State = JobRunning
	}
	if job.Due != 0 {
		status.Due = time.Unix(0, job.Due)
	}
	return status, nil
}

// Cancel cancels a job that no worker has. ErrUnavailable means that no gateway has got the request.
func (p *Publisher) Cancel(ctx context.Context, topic, channel, id string) (CancelResult, error) {
	query := url.Values{"topic": {topic}, "channel": {channel}, "job_id": {id}}
	answer, isInDoubt, err := p.http.post(ctx, "/message/cancel", query, p.settings.retryTime)
	if isInDoubt && (err != nil || answer.Code == "JOB_NOT_FOUND") {
		return CancelUnknown, nil
	}
	if err != nil {
		return "", err
	}
	if state, ok := stateOfCode[answer.Code]; ok {
		return CancelResult(state), nil
	}
	if err := answer.check(); err != nil {
		return "", err
	}
	return Cancelled, nil
}
