module shop

go 1.19

require grapevine v0.0.0

require (
	github.com/golang/snappy v0.0.1 // indirect
	github.com/nsqio/go-nsq v1.1.0 // indirect
)

replace grapevine => ../../../../clients/go
