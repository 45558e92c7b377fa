#!/bin/sh
# Coraza 3.8.1 (github.com/corazawaf/coraza/v3), Go 1.26.
#
# Coraza caches transformed values so that rules with the same transformations share the work. The key includes the
# value's position in the collection, and collections are iterated in Go's random map order. With many distinct argument
# names nearly every lookup therefore misses, and each miss adds an entry to the cache.
#
# This runs 50 rules with one counting transformation over 200 ordinary arguments. A working cache needs 200 calls.
# Output seen (the second number varies a little; without any cache it would be 10000):
#   one name: 200 calls
#   200 names: 8800 calls
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >main.go <<'GO'
package main

import (
	"fmt"
	"log"
	"strings"

	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/experimental/plugins"
)

func main() {
	calls := 0
	plugins.RegisterTransformation("count", func(s string) (string, bool, error) { calls++; return s, false, nil })
	var rules strings.Builder
	for id := 1; id <= 50; id++ {
		fmt.Fprintf(&rules, "SecRule ARGS_GET \"@streq never\" \"id:%d,phase:1,pass,t:count\"\n", id)
	}
	waf, err := coraza.NewWAF(coraza.NewWAFConfig().WithDirectives(rules.String()))
	if err != nil {
		log.Fatal(err)
	}
	run := func(names int) int {
		calls = 0
		tx := waf.NewTransaction()
		defer tx.Close()
		for i := range 200 {
			tx.AddGetRequestArgument(fmt.Sprint("name", i%names), "value")
		}
		tx.ProcessRequestHeaders()
		return calls
	}
	one, many := run(1), run(200)
	fmt.Printf("one name: %d calls\n200 names: %d calls\n", one, many)
	if one != 200 || many < 5000 {
		log.Fatal("the behavior has changed")
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/corazawaf/coraza/v3@v3.8.1 2>/dev/null
go mod tidy 2>/dev/null
go run .
