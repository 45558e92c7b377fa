package mask

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// secretRoutes are the last words of segments that usually precede a secret, as in /reset-password/SECRET.
	secretRoutes = []string{
		"token", "password", "passwd", "passcode", "pwd", "pw", "secret", "apikey", "key", "session", "sessionid",
		"sid", "jwt", "otp",
		"pin", "sig", "signature", "reset", "recover", "verify", "verification", "confirm", "confirmation",
		"activate", "activation",
		"invite", "invitation", "unlock", "unsubscribe", "magic", "magiclink", "forgot", "ssn", "iban",
	}
	// credentialRoutes are the last words of segments that precede either a secret or more route names, as in
	// /auth/realms/shop.
	credentialRoutes = []string{"code", "login", "share", "webhook", "webhooks", "hooks", "ticket"}
	// routeWords are the words of segments that stay visible directly after one of secretRoutes.
	routeWords = strings.Fields(`accept account add api callback cancel change check code complete confirm create current delete done edit
		email error expired failed forgot form generate get index info introspect json link list login logout me new obtain pair password
		phone policy refresh remove renew request resend reset revoke rotate send sent set settings start status submit success token
		update user v validate verify php html htm asp aspx jsp do`)

	segmentSeparator = regexp.MustCompile(`(?i)[/\\]|%(?:25)?(?:2f|5c)`)
	// plainSegment matches lower-case or camel-case words with at most two trailing digits.
	plainSegment = regexp.MustCompile(`^(?:[._\-]*(?:[A-Z]?[a-z]{1,14}){1,4}\d{0,2}(?:[._\-]|$))+$`)
	// pathInText matches the path of a URL, or a text that is a path.
	pathInText = regexp.MustCompile(`(?:^|://[^\s/?#]*)(/[^\s?#"'<>]*)`)
)

// maxPlainSegment is the maximum length of a route name without punctuation.
const maxPlainSegment = 15

// secretSegments returns the spans of the path segments that are sensitive because of the segments before them.
func (m *Masker) secretSegments(path string) []span {
	var spans []span
	expectSecret, afterCredential, start := false, false, 0
	for _, at := range append(segmentSeparator.FindAllStringIndex(path, -1), []int{len(path), len(path)}) {
		here := span{start, at[0]}
		start = at[1]
		segment, _, _ := strings.Cut(decode(path[here.start:here.end]), ";")
		if !hasAlnum(segment) || len(segment) < minSecret && strings.Trim(segment, "0123456789") == "" {
			continue
		}
		words := splitName(segment)
		if afterCredential && !isRouteName(segment, words) && (expectSecret || !isPlainSegment(segment, words)) {
			spans = append(spans, here)
			expectSecret = false
			continue
		}
		expectSecret = expectSecret || precedesSecret(words) || m.isTenantName(segment)
		afterCredential = afterCredential || expectSecret || slices.Contains(credentialRoutes, lastWord(segment)) ||
			isSensitiveName(segment)
	}
	return spans
}

// precedesSecret reports whether a segment with these words usually precedes a secret.
func precedesSecret(words []string) bool {
	if len(words) == 0 {
		return false
	}
	last, joined := words[len(words)-1], strings.Join(words, "")
	if last != "secrets" { // a directory of secrets, whose entries are names
		last = strings.TrimSuffix(last, "s")
	}
	return slices.Contains(secretRoutes, last) || slices.Contains(secretRoutes, joined) || namePairs[joined] ||
		len(words) == 2 && slices.Contains(secretRoutes, words[0]) && slices.Contains(routeWords, words[1])
}

func isRouteName(segment string, words []string) bool {
	return len(words) > 0 && isIdentifier(strings.ReplaceAll(segment, ".", "")) && !slices.ContainsFunc(words,
		func(w string) bool {
			return !slices.Contains(routeWords, w) && (len(w) > 1 || !isDigit(w[0]))
		})
}

func isPlainSegment(segment string, words []string) bool {
	return plainSegment.MatchString(segment) && !slices.ContainsFunc(words, func(w string) bool {
		return len(w) > maxPlainSegment
	})
}

// secretsInURLs applies secretSegments to the paths in text.
func (m *Masker) secretsInURLs(text string) []span {
	if !strings.HasPrefix(text, "/") && !strings.Contains(text, "://") {
		return nil
	}
	var spans []span
	for _, at := range pathInText.FindAllStringSubmatchIndex(text, -1) {
		for _, s := range m.secretSegments(text[at[2]:at[3]]) {
			spans = append(spans, span{at[2] + s.start, at[2] + s.end})
		}
	}
	return spans
}

// Path masks the path of a request target, as it was sent. It removes the query and keeps ordinary segments.
func (m *Masker) Path(target string) string {
	path, _, _ := strings.Cut(target, "?")
	if path == "" {
		return ""
	}
	if m.unsearchable(path) || m.hidesRoot("path") || m.hidesRoot("uri") {
		return Hidden
	}
	spans := slices.Concat(m.occurrences(path), m.secretSegments(path), m.patternMatches(path),
		findShapes(credentialShapes, path))
	start, document := 0, documentStart(path)
	for s := range strings.SplitSeq(path, "/") {
		if plain := decode(s); s != "" && start >= document || plain != s && len(randomTokens(plain)) > 0 {
			spans = append(spans, span{start, start + len(s)})
		}
		for _, at := range randomTokens(s) {
			spans = append(spans, span{start + at.start, start + at.end})
		}
		start += len(s) + 1
	}
	path = replaceRanges(path, spans)
	segments := strings.Split(path, "/")
	for i, s := range segments {
		segments[i] = m.segment(s)
	}
	if path = strings.Join(segments, "/"); m.leaks(path) {
		return Hidden
	}
	return path
}

func (m *Masker) segment(s string) string {
	if !hasAlnum(s) {
		return s
	}
	// A short secret is compared with the whole segment, and with the parts between its dots.
	if m.shortSecrets[fold(decode(s))] {
		return Hidden
	}
	parts := strings.Split(s, ".")
	for i, part := range parts {
		if m.shortSecrets[fold(decode(part))] {
			parts[i] = Hidden
		}
	}
	return m.String(matrixParameter.ReplaceAllString(strings.Join(parts, "."), "${1}"+Hidden))
}

var (
	matrixParameter = regexp.MustCompile(`(;[\w.\-]+=)[\w.~:,!*+=\-]+`)
	plainPrefix     = regexp.MustCompile(`^(?:[\w.~\-]*/)*`)
)

// documentStart returns the index of the segment at which a URL or document inside path starts, or the length of path.
// Such a document can contain slashes, so it includes all later segments.
func documentStart(path string) int {
	start := len(plainPrefix.FindString(path))
	if start == len(path) || !hasFields(matrixParameter.ReplaceAllString(path[start:], "")) {
		return len(path)
	}
	return start
}
