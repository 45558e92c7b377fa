package request

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
)

// isGraphQL reports whether n is a body declared as GraphQL, or a parameter named query that looks like GraphQL.
func isGraphQL(n *node) bool {
	if n.media.isBody {
		return !n.media.encoded && n.media.kind == "application/graphql"
	}
	if n.Name != "query" || n.isWhole() {
		return false
	}
	s := strings.TrimLeft(n.Value.Value, " \t\r\n,\ufeff")
	for _, start := range []string{"{", "query", "mutation", "subscription", "fragment", "#"} {
		if strings.HasPrefix(s, start) {
			return strings.Contains(s, "{")
		}
	}
	return false
}

// parseGraphQL adds a hash element for each argument and each enclosing field. For example, the password in mutation {
// login(password: "x") { id } } is at gql, hash login, hash password. Directives are prefixed with @ and variable
// defaults with $. Aliases are chosen by the client and ignored.
func parseGraphQL(b *builder, n node) error {
	g := graphQLParser{b: b, lex: lexer{text: strings.TrimPrefix(n.Value.Value, "\ufeff")}}
	g.next()
	for found := false; ; found = true {
		if g.token.kind == tokenEnd {
			if !found {
				return g.failure(n)
			}
			return nil
		}
		if err := g.definition(n.child("", "", "gql")); err != nil {
			if errors.Is(err, errStop) {
				return err
			}
			return g.failure(n)
		}
	}
}

// failure returns the error for invalid syntax. It becomes a Problem only if the body was declared as GraphQL.
func (g *graphQLParser) failure(n node) error {
	if n.media.isBody {
		return errors.New("not graphql")
	}
	return errFormatMismatch
}

var errSyntax = errors.New("syntax")

type graphQLParser struct {
	b     *builder
	lex   lexer
	token token
}

func (g *graphQLParser) next() { g.token = g.lex.next() }

// is reports whether the current token is the punctuator or name s.
func (g *graphQLParser) is(s string) bool {
	return (g.token.kind == tokenPunctuator || g.token.kind == tokenName) && g.token.text == s
}

func (g *graphQLParser) skip(s string) bool {
	if g.is(s) {
		g.next()
		return true
	}
	return false
}

func (g *graphQLParser) name() (string, error) {
	if g.token.kind != tokenName {
		return "", errSyntax
	}
	s := g.token.text
	g.next()
	return s, nil
}

// definition reads an operation or a fragment.
func (g *graphQLParser) definition(n node) error {
	if g.is("{") {
		return g.selection(n)
	}
	kind, err := g.name()
	if err != nil || !slices.Contains([]string{"query", "mutation", "subscription", "fragment"}, kind) {
		return errSyntax
	}
	for g.token.kind == tokenName { // the name, and a fragment's "on Type"
		g.next()
	}
	if g.skip("(") {
		if err := g.variables(n); err != nil {
			return err
		}
	}
	if err := g.directives(n); err != nil {
		return err
	}
	return g.selection(n)
}

// variables reads definitions such as $id: [ID!]! = "x" @deprecated up to the closing parenthesis.
func (g *graphQLParser) variables(n node) error {
	for !g.skip(")") {
		if !g.skip("$") {
			return errSyntax
		}
		name, err := g.name()
		if err != nil || !g.skip(":") {
			return errSyntax
		}
		for g.token.kind == tokenName || g.is("[") || g.is("]") || g.is("!") {
			g.next()
		}
		if g.skip("=") {
			if err := g.value(n.child("", "", "hash", "$"+name)); err != nil {
				return err
			}
		}
		if err := g.directives(n); err != nil {
			return err
		}
	}
	return nil
}

// selection reads a selection set. Limits.Depth bounds the recursion.
func (g *graphQLParser) selection(n node) error {
	if !g.skip("{") {
		return errSyntax
	}
	if err := g.checkDepth(n); err != nil {
		return err
	}
	for !g.skip("}") {
		if g.skip("...") {
			if err := g.spread(n); err != nil {
				return err
			}
			continue
		}
		name, err := g.name()
		if err != nil {
			return err
		}
		if g.skip(":") { // the previous name was an alias
			if name, err = g.name(); err != nil {
				return err
			}
		}
		if err := g.field(n.child("", "", "hash", name)); err != nil {
			return err
		}
	}
	return nil
}

// spread reads a fragment spread or inline fragment after its three dots.
func (g *graphQLParser) spread(n node) error {
	if g.token.kind == tokenName {
		if on := g.is("on"); on {
			g.next()
		}
		if _, err := g.name(); err != nil {
			return err
		}
	}
	if err := g.directives(n); err != nil {
		return err
	}
	if !g.is("{") {
		return nil
	}
	// An inline fragment does not lengthen the point, so its nesting is limited separately.
	if g.lex.nested++; g.lex.nested > g.b.lim.Depth {
		g.b.addProblem(n.Point[:1], ReasonTooDeep)
		return errStop
	}
	defer func() { g.lex.nested-- }()
	return g.selection(n)
}

func (g *graphQLParser) field(n node) error {
	if g.is("(") {
		if err := g.arguments(n); err != nil {
			return err
		}
	}
	if err := g.directives(n); err != nil {
		return err
	}
	if g.is("{") {
		return g.selection(n)
	}
	return nil
}

func (g *graphQLParser) arguments(n node) error {
	if !g.skip("(") {
		return nil
	}
	return g.fields(n, ")")
}

// fields reads name: value pairs up to the closing punctuator.
func (g *graphQLParser) fields(n node, closing string) error {
	for !g.skip(closing) {
		name, err := g.name()
		if err != nil || !g.skip(":") {
			return errSyntax
		}
		if err := g.value(n.child("", "", "hash", name)); err != nil {
			return err
		}
	}
	return nil
}

func (g *graphQLParser) directives(n node) error {
	for g.skip("@") {
		name, err := g.name()
		if err != nil {
			return err
		}
		if err := g.arguments(n.child("", "", "hash", "@"+name)); err != nil {
			return err
		}
	}
	return nil
}

func (g *graphQLParser) value(n node) error {
	if err := g.checkDepth(n); err != nil {
		return err
	}
	switch t := g.token; t.kind {
	case tokenString, tokenNumber, tokenName:
		n.Raw, n.Value.Value = t.raw, t.text
		g.next()
		if !g.b.add(n) {
			return errStop
		}
		return nil
	case tokenPunctuator:
		g.next()
		switch t.text {
		case "$": // a variable reference has no value here
			_, err := g.name()
			return err
		case "{":
			return g.fields(n, "}")
		case "[":
			return g.list(n)
		}
	case tokenEnd, tokenInvalid:
	}
	return errSyntax
}

func (g *graphQLParser) list(n node) error {
	for i := 0; !g.skip("]"); i++ {
		if err := g.value(n.child("", "", "array", itoa(i))); err != nil {
			return err
		}
	}
	return nil
}

func (g *graphQLParser) checkDepth(n node) error {
	if len(n.Point) <= g.b.lim.Depth {
		return nil
	}
	g.b.addProblem(n.Point[:1], ReasonTooDeep)
	return errStop
}

type tokenKind int

const (
	tokenInvalid tokenKind = iota
	tokenEnd
	tokenPunctuator
	tokenName
	tokenNumber
	tokenString
)

// token is a lexical token of a GraphQL document. text is its decoded value and raw its source text.
type token struct {
	kind      tokenKind
	text, raw string
}

// lexer splits a GraphQL document (the October 2021 specification, section 2.1).
type lexer struct {
	text string
	// nested counts the open inline fragments.
	nested int
}

func (l *lexer) next() token {
	l.skipIgnored()
	if l.text == "" {
		return token{kind: tokenEnd}
	}
	switch c := l.text[0]; {
	case strings.HasPrefix(l.text, "..."):
		return l.take(tokenPunctuator, 3)
	case strings.IndexByte("!$&()[]{}:=@|", c) >= 0:
		return l.take(tokenPunctuator, 1)
	case isNameByte(c) && (c < '0' || c > '9'):
		return l.take(tokenName, l.span(isNameByte))
	case c == '-' || c >= '0' && c <= '9':
		return l.take(tokenNumber, l.span(func(c byte) bool { return isNameByte(c) || c == '+' || c == '-' || c == '.' }))
	case strings.HasPrefix(l.text, `"""`):
		return l.blockString()
	case c == '"':
		return l.quotedString()
	}
	return token{kind: tokenInvalid}
}

// skipIgnored skips whitespace, commas and comments.
func (l *lexer) skipIgnored() {
	for {
		l.text = strings.TrimLeft(l.text, " \t\r\n,")
		if !strings.HasPrefix(l.text, "#") {
			return
		}
		end := strings.IndexAny(l.text, "\r\n")
		if end < 0 {
			end = len(l.text)
		}
		l.text = l.text[end:]
	}
}

func (l *lexer) span(in func(byte) bool) int {
	n := 0
	for n < len(l.text) && in(l.text[n]) {
		n++
	}
	return n
}

func (l *lexer) take(kind tokenKind, n int) token {
	s := l.text[:n]
	l.text = l.text[n:]
	return token{kind: kind, text: s, raw: s}
}

// blockString reads a """ string and preserves its indentation.
func (l *lexer) blockString() token {
	const quotes = `"""`
	for from := len(quotes); ; {
		i := strings.Index(l.text[from:], quotes)
		if i < 0 {
			return token{kind: tokenInvalid}
		}
		if end := from + i; l.text[end-1] != '\\' {
			t := l.take(tokenString, end+len(quotes))
			t.text = strings.ReplaceAll(t.raw[len(quotes):end], `\"""`, quotes)
			return t
		}
		from += i + len(quotes)
	}
}

// quotedString reads a single-line string with JSON escapes.
func (l *lexer) quotedString() token {
	for i := 1; i < len(l.text); i++ {
		switch l.text[i] {
		case '\\':
			i++
		case '\n', '\r':
			return token{kind: tokenInvalid}
		case '"':
			t := l.take(tokenString, i+1)
			if json.Unmarshal([]byte(t.raw), &t.text) != nil {
				// GraphQL allows some characters that JSON does not, such as tabs.
				t.text = t.raw[1:i]
			}
			return t
		}
	}
	return token{kind: tokenInvalid}
}

func isNameByte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '_'
}

func itoa(i int) string { return strconv.Itoa(i) }
