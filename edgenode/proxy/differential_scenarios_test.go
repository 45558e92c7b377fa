package proxy_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// scenario is one exchange of the differential test. The zero value is GET / with an empty 200 response.
type scenario struct {
	name                        string
	method, target, host, proto string
	request                     message

	interim  []interim
	status   int
	response message
	// raw is written to the origin's HTTP/1 connection instead of response. The connection is then closed.
	raw string
	// echo makes the origin respond at once and return the request body as it arrives.
	echo bool
	// early makes the origin respond without reading the request body.
	early bool
	// cut makes the origin abort the response after its body.
	cut bool

	// These restrict a scenario that the other protocol, or net/http's implementation of it, cannot express.
	http1Client, http1Origin, http2Origin bool
}

// fields builds a header from "Name: value" lines.
func fields(lines ...string) http.Header {
	h := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ":")
		h.Add(name, strings.TrimSpace(value))
	}
	return h
}

func scenarios() []scenario {
	return slices.Concat(requestLineScenarios(), headerScenarios(), bodyScenarios(), statusScenarios(),
		trailerScenarios(), flowScenarios())
}

// Methods: RFC 9110 section 9, RFC 4918. Request targets: RFC 9112 section 3.2, RFC 3986 section 3.
func requestLineScenarios() []scenario {
	all := []scenario{
		{name: "OPTIONS *", method: "OPTIONS", target: "*", response: message{header: fields("Allow: GET, HEAD")}},
		{name: "TRACE", method: "TRACE"},
		{name: "absolute form", target: "https://" + hostName + "/a%2Fb?c=d", http1Client: true},
		{name: "host with port and capitals", host: "API.Example.com:8443"},
		{name: "host with trailing dot", host: hostName + "."},
		{name: "HTTP/1.0", proto: "HTTP/1.0", http1Client: true, response: message{body: "hello", stream: true}},
		{
			name: "HTTP/1.0 with keep-alive", proto: "HTTP/1.0", http1Client: true, method: "POST",
			request: message{header: fields("Connection: keep-alive"), body: "hello"}, response: message{body: "world"},
		},
		{name: "bytes that a path cannot contain", target: "/a%2Fb|c", http1Client: true},
	}
	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "PURGE", "M-SEARCH", "get"} {
		all = append(all, scenario{name: method + " without body", method: method})
	}
	for _, target := range []string{
		"/?", "/??", "//", "//a//b/", "/a%2Fb%2fc", "/%7Ea%41", "/a;v=1/b;c", "/:@!$&'()*+,=", "/a%20b+c",
		"/caf%C3%A9/%E9", "/5%2510y.pdf", "/a%09b",
		"/.a/..b/...", "/a/./b/../c", "/a/..%2Fb", "/?a=1;b=2", "/?p=100%", "/?b=2&a=1&b=&&=c&d", "/?a[]={1}|^",
		"/?q=caf\u00e9", "/?u=https://a.example/../b?c",
		"/?id=1%27%20OR%20%271%27=%271", "/.well-known/acme-challenge/a/b", "/" + strings.Repeat("a", 8000),
	} {
		all = append(all, scenario{name: fmt.Sprintf("target %.40s", target), target: target})
	}
	return all
}

// Fields: RFC 9110 sections 5 and 7.6.1. Cookies over HTTP/2: RFC 9113 section 8.2.3.
func headerScenarios() []scenario {
	var many []string
	for i := range 200 {
		many = append(many, fmt.Sprintf("Field-%d: %d", i, i))
	}
	var all []scenario
	for name, h := range map[string]http.Header{
		"repeated fields":  fields("List: b", "List: a, c", "List: b"),
		"empty fields":     fields("Empty:", "Accept:", "Accept-Encoding:", "List: a", "List:"),
		"unusual fields":   fields("Under_score: 1", "!#$%&'*+.^`|~: 1", "Text: caf\xe9 \t \"a\\\"b\""),
		"large field":      fields("Large: " + strings.Repeat("a", 48<<10)),
		"many fields":      fields(many...),
		"proxy chain":      fields("Via: 1.1 other", "Cdn-Loop: other", "Max-Forwards: 3"),
		"request ID":       fields("X-Request-Id: mine"),
		"Pragma":           fields("Pragma: no-cache"),
		"proxy credential": fields("Proxy-Authorization: Basic YTpi", "Proxy-Authenticate: Basic"),
	} {
		all = append(all, scenario{name: name, request: message{header: h}, response: message{header: h}})
	}
	return append(all, []scenario{
		{
			name: "browser", request: message{
				header: fields("User-Agent: Mozilla/5.0", "Accept-Encoding: gzip, br", "Authorization: Bearer abc",
					"Priority: u=1"),
			},
		},
		{name: "empty User-Agent", request: message{header: fields("User-Agent:")}, http1Client: true},
		{name: "cookies", request: message{header: fields(`Cookie: b=2; a="1"; nameless; =c; b=3`)}},
		{name: "cookies without spaces", request: message{header: fields("Cookie: a=1;b=2", "Cookie: c=3")}},
		{
			name: "forwarding fields", request: message{
				header: fields("X-Forwarded-For: 192.0.2.1", "X-Forwarded-Port: 1", "Forwarded: for=a",
					"X-Real-Ip: 192.0.2.1"),
			},
		},
		{name: "TE: trailers", request: message{header: fields("Te: trailers")}},
		{
			name: "connection options", request: message{
				header: fields("Connection: Private, TE", "Private: 1", "Te: gzip, trailers", "Keep-Alive: timeout=5"),
			}, http1Client: true,
		},
		{
			name: "Connection: close", request: message{header: fields("Connection: close")}, http1Client: true,
			response: message{body: "hello", stream: true},
		},
		{
			name: "Set-Cookie", response: message{
				header: fields("Set-Cookie: a=1; Expires=Wed, 21 Oct 2015 07:28:00 GMT", "Set-Cookie: a=2",
					"Set-Cookie: nameless"),
			},
		},
		{
			name: "origin's own fields", response: message{
				header: fields("Date: Wed, 21 Oct 2015 07:28:00 GMT", "Server: origin",
					"Strict-Transport-Security: max-age=1"),
			},
		},
		{name: "Alt-Svc", response: message{header: fields(`Alt-Svc: h3=":443"`)}},
	}...)
}

// Framing: RFC 9112 section 6. Ranges: RFC 9110 section 14.
func bodyScenarios() []scenario {
	const page = "<html><body>hello</body></html>"
	large := strings.Repeat("0123456789abcde\n", 20_000) // above the inspection limit
	binary := fields("Content-Type: application/octet-stream")
	all := []scenario{
		{name: "no Content-Type", method: "POST", request: message{body: page}, response: message{body: page}},
		{
			name: "no Content-Type, streamed", method: "POST", request: message{body: page, stream: true},
			response: message{body: page, stream: true},
		},
		{name: "no Content-Type after 103", interim: []interim{{Status: 103}}, response: message{body: page}},
		{name: "no Content-Type in one packet", raw: "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n<html>"},
		{name: "empty stream", method: "POST", request: message{stream: true}, response: message{stream: true}},
		{name: "empty stream with GET", request: message{stream: true}},
		{
			name: "explicit zero length", method: "DELETE", request: message{header: fields("Content-Length: 0")},
			http1Client: true,
		},
		{name: "large", method: "PUT", request: message{header: binary, body: large}, response: message{body: large}},
		{
			name: "large, streamed", method: "PUT", request: message{header: binary, body: large, stream: true},
			response: message{body: large, stream: true},
		},
		{
			name: "content coding", method: "POST",
			request:  message{header: fields("Content-Encoding: gzip"), body: "\x1f\x8b\x00 not decoded"},
			response: message{header: fields("Content-Encoding: gzip"), body: "\x1f\x8b\x00 not decoded"},
		},
		{
			name: "malformed JSON", method: "POST",
			request: message{header: fields("Content-Type: application/json"), body: `{"a":`},
		},
		{
			name:   "attack",
			method: "POST", request: message{
				header: fields("Content-Type: application/x-www-form-urlencoded"), body: "q=<script>alert(1)</script>",
			},
		},
		{
			name: "range", request: message{header: fields("Range: bytes=2-4", `If-Range: "v1"`)},
			status: 206, response: message{header: fields("Content-Range: bytes 2-4/10"), body: "234"},
		},
		{
			name: "several ranges", request: message{header: fields("Range: bytes=0-0,-1")}, status: 206,
			response: message{
				header: fields("Content-Type: multipart/byteranges; boundary=b"),
				body:   "--b\r\nContent-Range: bytes 0-0/10\r\n\r\n0\r\n--b--\r\n",
			},
		},
		{name: "close-delimited", raw: "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello"},
		{name: "HTTP/1.0 response", raw: "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nhello"},
		{
			name: "chunk extensions",
			raw:  "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n5;a=b\r\nhello\r\n0\r\n\r\n",
		},
		{name: "cut off", response: message{header: fields("Content-Length: 100"), body: "hello"}, cut: true},
		{name: "cut off, streamed", response: message{body: "hello", stream: true}, cut: true},
	}
	for _, method := range []string{"GET", "HEAD", "DELETE", "OPTIONS", "PROPFIND"} {
		all = append(all,
			scenario{name: method + " with body", method: method, request: message{body: "hello"}},
			scenario{name: method + " with stream", method: method, request: message{body: "hello", stream: true}},
		)
	}
	return all
}

// Status codes: RFC 9110 section 15. Early hints: RFC 8297.
func statusScenarios() []scenario {
	hint := interim{103, fields("Link: </a.css>; rel=preload", "Link: </b.js>; rel=preload")}
	all := []scenario{
		{name: "HEAD", method: "HEAD", response: message{header: fields("Content-Length: 1234", "Content-Type: text/html")}},
		{name: "HEAD of empty resource", method: "HEAD"},
		{name: "HEAD without length", method: "HEAD", response: message{stream: true}},
		{name: "204", status: 204, response: message{stream: true}},
		{name: "205", status: 205},
		{
			name: "304", request: message{header: fields(`If-None-Match: "v1"`)}, status: 304,
			response: message{header: fields(`Etag: "v1"`), stream: true},
		},
		{
			name: "304 with metadata",
			raw:  "HTTP/1.1 304 Not Modified\r\nConnection: close\r\nContent-Length: 12\r\nContent-Type: text/html\r\n\r\n",
		},
		{name: "304 with length", status: 304, response: message{header: fields("Content-Length: 12")}, http2Origin: true},
		{name: "redirect", status: 307, response: message{header: fields("Location: http://127.0.0.1/a/../b")}},
		{
			name: "no reason phrase, folded field",
			raw:  "HTTP/1.1 200 \r\nConnection: close\r\nFolded: a\r\n b\r\nContent-Length: 0\r\n\r\n",
		},
		{name: "103", interim: []interim{hint}, response: message{header: fields("Link: </c.css>"), body: "hello"}},
		{name: "103 with Alt-Svc", interim: []interim{{103, fields(`Alt-Svc: h3=":443"`, "Link: </a.css>")}}},
		{
			name: "103 with connection options",
			raw:  "HTTP/1.1 103 Early Hints\r\nConnection: Private\r\nPrivate: 1\r\nKeep-Alive: timeout=5\r\n\r\nHTTP/1.0 204 No Content\r\n\r\n",
		},
		{name: "103 for HTTP/1.0", proto: "HTTP/1.0", http1Client: true, interim: []interim{hint}},
		{name: "many 1xx", interim: append(slices.Repeat([]interim{{Status: 102}}, 10), hint, interim{Status: 199})},
		{name: "100 that was not requested", interim: []interim{{Status: 100}}},
	}
	for _, status := range []int{201, 299, 401, 404, 416, 421, 429, 500, 502, 503, 599} {
		all = append(all, scenario{
			name: fmt.Sprint(status), status: status,
			response: message{header: fields("Retry-After: 1"), body: "from the origin"},
		})
	}
	return all
}

// Trailers: RFC 9110 section 6.5.
func trailerScenarios() []scenario {
	trailer := fields("Checksum: abc", "Server-Timing: db;dur=1", "Server-Timing: app;dur=2")
	var all []scenario
	for name, m := range map[string]message{
		"trailers":              {body: "hello", stream: true, trailer: trailer},
		"trailers without body": {stream: true, trailer: trailer},
		"trailers with length":  {body: "hello", trailer: trailer},
		"undeclared trailers":   {body: "hello", stream: true, trailer: trailer, undeclared: true},
		"trailer named as a header": {
			header: fields("Server-Timing: queue;dur=3"), body: "hello", stream: true, trailer: trailer,
		},
		"declared trailer not sent": {body: "hello", stream: true, trailer: http.Header{"Checksum": nil}},
	} {
		all = append(all,
			scenario{
				name: "request " + name, method: "POST", request: m, http1Client: m.undeclared, http1Origin: m.undeclared,
			},
			scenario{
				name: "response " + name, request: message{header: fields("Te: trailers")}, response: m,
				http2Origin: !m.stream,
			},
		)
	}
	return all
}

// Expect: RFC 9110 section 10.1.1. Responding before the request is complete: RFC 9110 section 7.5, RFC 9113 section 8.1.
func flowScenarios() []scenario {
	expect := fields("Expect: 100-continue")
	upload := strings.Repeat("z", 1<<20)
	return []scenario{
		{name: "Expect", method: "PUT", request: message{header: expect, body: "hello"}, response: message{body: "stored"}},
		{name: "Expect with stream", method: "PUT", request: message{header: expect, body: "hello", stream: true}},
		{
			name: "Expect, then 103", method: "PUT", request: message{header: expect, body: "hello"},
			interim: []interim{{Status: 103}},
		},
		{
			name: "Expect rejected", method: "PUT", request: message{header: expect, body: "hello"}, early: true,
			status: 401, response: message{body: "sign in"},
		},
		{
			name: "early error", method: "PUT", request: message{body: upload}, early: true, status: 413,
			response: message{body: "too large"},
		},
		{
			name: "early error with stream", method: "PUT", request: message{body: upload, stream: true}, early: true,
			status: 403, response: message{body: "no"},
		},
		{
			name: "early success", method: "PUT", request: message{body: upload}, early: true,
			response: message{body: "already stored"},
		},
		{
			name: "full duplex", method: "POST", request: message{body: "ping ping ping", stream: true}, echo: true,
			response: message{stream: true},
		},
		{
			name: "full duplex with length", method: "POST", request: message{body: upload[:200<<10]}, echo: true,
			response: message{stream: true},
		},
		{
			name: "full duplex with trailers", method: "POST", echo: true,
			request:  message{body: "ping ping ping", stream: true, trailer: fields("Sent: 3")},
			response: message{stream: true, trailer: fields("Received: 3"), undeclared: true},
		},
		{
			name: "server-sent events", request: message{header: fields("Accept: text/event-stream", "Last-Event-Id: 7")},
			response: message{
				header: fields("Content-Type: text/event-stream"), body: "data: 1\n\ndata: 2\n\ndata: 3\n\n", stream: true,
			},
		},
	}
}
