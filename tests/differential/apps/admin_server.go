// A server with Go's ServeMux, for HTTP/1 and h2c. denied_paths.py describes its admin handler.
// Every other path responds with the request's headers and the size of its body, in JSON.
package main

import (
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
)

func main() {
	for _, pattern := range []string{"/admin", "/admin/", "/api/keys"} {
		http.HandleFunc(pattern, func(response http.ResponseWriter, _ *http.Request) {
			log.Print("admin handler")
			response.WriteHeader(http.StatusAccepted)
		})
	}
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		size, _ := io.Copy(io.Discard, request.Body)
		json.NewEncoder(response).Encode(map[string]any{"headers": request.Header, "size": size})
	})
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	server := http.Server{Addr: os.Args[1], Protocols: protocols}
	log.Fatal(server.ListenAndServe())
}
