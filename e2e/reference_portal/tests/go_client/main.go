// Posts to a URL with Go's default client until standard input closes. The tests compare loadgen's Go client with it.
package main

import (
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

func main() {
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	for range time.Tick(200 * time.Millisecond) {
		response, err := http.Post(os.Args[1], "application/json", strings.NewReader("{}"))
		if err != nil {
			log.Print(err)
			continue
		}
		io.Copy(io.Discard, response.Body)
		response.Body.Close()
	}
}
