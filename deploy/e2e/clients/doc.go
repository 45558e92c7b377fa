// Package clients tests the edge with third-party clients at their default settings: git, grpc-go, rclone, curl and
// OpenSSL. The tests share one running fleet with one member and one node. Each adds its own hosts and origins.
package clients
