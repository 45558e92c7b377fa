package client_test

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func Example() {
	addr, caCert, stop := startExampleAPI()
	defer stop()

	c, err := client.New(client.Options{Addrs: []string{addr}, Token: "eft1.tok-1.secret", CACert: caCert})
	if err != nil {
		log.Panic(err)
	}
	defer c.Close()

	host, err := c.CreateHost(context.Background(), "acme", apiv1.HostCreate{
		Name:    "api.example.com",
		Origins: []fleet.Origin{{URL: "https://203.0.113.10"}},
	})
	if err != nil {
		log.Panic(err)
	}
	for _, r := range host.Records {
		fmt.Println(r.Name, r.Type, r.Value)
	}
	// Output: api.example.com CNAME h1.edge.example.net
}

// An update is conditional on the revision that was read, so it cannot overwrite a concurrent change.
func ExampleClient_UpdateHost() {
	c, stop := exampleClient()
	defer stop()
	ctx := context.Background()

	host, err := c.GetHost(ctx, "acme", "api.example.com")
	if err != nil {
		log.Panic(err)
	}
	mode := fleet.ModeBlock
	host, err = c.UpdateHost(ctx, "acme", host.Name, apiv1.HostUpdate{Mode: &mode}, client.IfMatch(host))
	switch {
	case errors.Is(err, fleet.ErrChanged):
		fmt.Println("the host was modified concurrently: read it again and retry")
	case err != nil:
		log.Panic(err)
	default:
		fmt.Println(host.Name, host.Spec.Mode)
	}
	// Output: api.example.com block
}

func ExampleClient_WatchHost() {
	c, stop := exampleClient()
	defer stop()

	errActive := errors.New("active")
	err := c.WatchHost(context.Background(), "acme", "api.example.com", client.WatchOptions{}, func(h apiv1.HostView) error {
		fmt.Println(h.Name, "is", h.Observed.Status)
		if h.Observed.Status == fleet.StatusActive {
			return errActive // ends the watch
		}
		return nil
	})
	if !errors.Is(err, errActive) {
		log.Panic(err)
	}
	// Output: api.example.com is active
}

// Limit and Cursor read a long list in parts.
func ExampleCursor() {
	c, stop := exampleClient()
	defer stop()

	filter := client.EventFilter{Host: "api.example.com", Status: "blocked"}
	var cursor string
	for {
		events, err := c.ListEvents(context.Background(), "acme", filter, client.Limit(1), client.Cursor(&cursor))
		if err != nil {
			log.Panic(err)
		}
		for _, e := range events {
			fmt.Println(e.Type, e.ClientIP)
		}
		if cursor == "" {
			break
		}
	}
	// Output:
	// sqli 198.51.100.7
	// xss 198.51.100.8
}

func ExampleClient_FollowEvents() {
	c, stop := exampleClient()
	defer stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	onError := func(err error) { log.Printf("reconnecting: %v", err) }
	err := c.FollowEvents(ctx, "acme", onError, func(e fleet.Event) error {
		fmt.Println(e.Type, e.ClientIP)
		cancel() // a real consumer keeps running
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Panic(err)
	}
	// Output: sqli 198.51.100.7
}

// startExampleAPI starts a stand-in for a control plane member.
func startExampleAPI() (addr string, caCert []byte, stop func()) {
	const sqli, xss = `{"type":"sqli","client_ip":"198.51.100.7"}`, `{"type":"xss","client_ip":"198.51.100.8"}`
	responses := map[string]string{
		"POST hosts":                  `{"records":[{"name":"api.example.com","type":"CNAME","value":"h1.edge.example.net"}]}`,
		"GET hosts/api.example.com":   `{"name":"api.example.com","revision":7,"observed":{"status":"active"}}`,
		"PATCH hosts/api.example.com": `{"name":"api.example.com","revision":8,"spec":{"mode":"block"}}`,
		"GET events":                  `{"items":[` + sqli + `],"next":"/2"}`,
		"GET events/2":                `{"items":[` + xss + `]}`,
		"GET events:tail":             "data: " + sqli + "\n\n",
	}
	respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, responses[r.Method+" "+r.URL.Path+r.URL.Query().Get("cursor")])
	})
	s := httptest.NewTLSServer(http.StripPrefix("/v1/tenants/acme/", respond))
	return s.URL, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), s.Close
}

// exampleClient returns a client of a stand-in for a control plane member.
func exampleClient() (c *client.Client, stop func()) {
	addr, caCert, stop := startExampleAPI()
	c, err := client.New(client.Options{Addrs: []string{addr}, Token: "eft1.tok-1.secret", CACert: caCert})
	if err != nil {
		log.Panic(err)
	}
	return c, stop
}
