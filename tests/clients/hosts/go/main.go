// A site with net/http, or its worker.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"

	"grapevine"
)

func ship(body []byte) error {
	_, err := fmt.Println(string(body))
	return err
}

func serve() error {
	publisher, err := grapevine.NewPublisher()
	if err != nil {
		return err
	}
	http.HandleFunc("/order", func(response http.ResponseWriter, request *http.Request) {
		if err := publisher.Publish("orders", []byte(request.FormValue("number"))); err != nil {
			http.Error(response, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil)
}

func main() {
	if os.Args[1] == "web" {
		log.Fatal(serve())
	}
	if err := grapevine.Work("orders", "ship", ship, 4); err != nil {
		log.Fatal(err)
	}
}
