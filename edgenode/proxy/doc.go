// Package proxy is the request path of an edge node. It terminates TLS, inspects each request, forwards it to an origin
// of the protected host and streams the response back.
//
// The package manages the two public listeners, client limits, origin connections and error pages. Rules are evaluated
// by an [Inspector], and events go to a [Sink]. The proxy contacts only DNS resolvers and origins, so it keeps serving
// its current snapshot while the control plane is unavailable. If an origin is unreachable, the request is retried on
// the host's other origins and then fails with 502 or 504. Other hosts are not affected.
//
// Where attacks are blocked, a request is held until it has passed inspection. A body that pauses is inspected and
// forwarded in parts, and a gRPC call message by message (scan.go, grpc.go). In monitoring, the request is forwarded at
// once and a copy is inspected in the background. Package admission shares inspection time and memory between tenants
// and clients. For a WebSocket, only the handshake is inspected.
//
// Request data (addresses, paths, queries, headers and bodies) is never logged.
package proxy
