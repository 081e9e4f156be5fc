// The probe server and the probe client, with Go's net/http. Usage: server ADDRESS, or client URL VERSION.
package main

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

func handle(w http.ResponseWriter, r *http.Request) {
	number, _ := strconv.Atoi(r.URL.RawQuery)
	switch r.URL.Path {
	case "/status":
		w.WriteHeader(number)
	case "/refuse":
		w.WriteHeader(413)
		io.WriteString(w, strings.Repeat("x", number))
	case "/download":
		io.WriteString(w, strings.Repeat("x", number))
	case "/abort":
		io.WriteString(w, strings.Repeat("x", number))
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	case "/late":
		time.Sleep(time.Duration(number) * time.Millisecond)
		fallthrough
	default:
		length, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, r.Method, " ", r.RequestURI, " ", length, len(r.Header.Get("x-padding")))
	}
}

func send(client *http.Client, url, line string) string {
	var method, target, framing string
	var size, padding int
	fmt.Sscan(line, &method, &target, &size, &framing, &padding)
	request, err := http.NewRequest(method, url+target, strings.NewReader(strings.Repeat("x", size)))
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("x-padding", strings.Repeat("x", padding))
	switch framing {
	case "chunked":
		request.ContentLength = -1
	case "expect":
		request.Header.Set("Expect", "100-continue")
	}
	response, err := client.Do(request)
	if err != nil {
		log.Print(line, ": ", err)
		return "failed"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return fmt.Sprint(response.StatusCode, len(body), " truncated")
	}
	return fmt.Sprintf("%d %d %.60s", response.StatusCode, len(body), strings.Join(strings.Fields(string(body)), " "))
}

func main() {
	isServer := os.Args[1] == "server"
	protocols := new(http.Protocols)
	protocols.SetHTTP1(isServer || os.Args[3] == "1.1")
	protocols.SetUnencryptedHTTP2(isServer || os.Args[3] == "2")
	if isServer {
		server := http.Server{Addr: os.Args[2], Handler: http.HandlerFunc(handle), Protocols: protocols}
		log.Fatal(server.ListenAndServe())
	}
	// nginx sends no 100 Continue in HTTP/2.
	transport := &http.Transport{Protocols: protocols, ExpectContinueTimeout: time.Second}
	client := &http.Client{Transport: transport, Timeout: 20 * time.Second}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(send(client, os.Args[2], lines.Text()))
	}
}
