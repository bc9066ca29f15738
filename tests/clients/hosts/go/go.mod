module shop

go 1.27

require grapevine v0.0.0

require (
	github.com/golang/snappy v1.0.0 // indirect
	github.com/nsqio/go-nsq v1.2.0 // indirect
	golang.org/x/sync v0.25.0 // indirect
)

replace grapevine => ../../../../clients/go
