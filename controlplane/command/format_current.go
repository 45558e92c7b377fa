//go:build !future

package command

// Format is the newest log format that this build supports. It also supports all earlier formats.
const Format = 1

// futureType matches no command. See format_future.go.
const futureType Type = 0
