// NSQ's own nsq_to_http, which tests/chaos/limits builds.
module grapevine/tests/chaos/posters

go 1.19

require github.com/nsqio/nsq v1.3.0

require (
	github.com/bitly/go-hostpool v0.1.0 // indirect
	github.com/bitly/timer_metrics v1.0.0 // indirect
	github.com/golang/snappy v0.0.4 // indirect
	github.com/julienschmidt/httprouter v1.3.0 // indirect
	github.com/nsqio/go-nsq v1.1.0 // indirect
)
