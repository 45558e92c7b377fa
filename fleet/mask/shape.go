package mask

import (
	"regexp"
	"slices"
	"strings"
)

// shape recognizes a secret without its name.
type shape struct {
	// hints are lower-case strings, and every match contains at least one of them. Checking them first avoids most
	// regular expression searches.
	hints []string
	// re matches the secret. If it has a group, only the group is hidden.
	re *regexp.Regexp
	// valid, if set, rejects matches.
	valid func(string) bool
}

// credentialShapes can contain field separators, so they are masked before a text is split into fields.
var credentialShapes = []shape{
	// RFC 7468, and OpenPGP armor. A key without an end line extends to the end of the text.
	{
		hints: []string{"private"},
		re:    regexp.MustCompile(`(?s)-{3,}[ +]?BEGIN[A-Z\d +]*PRIVATE[ +]KEY.*?(?:END[A-Z\d +]*-{3,}|$)`),
	},
	// JWS and JWE compact serialization (RFC 7515 and RFC 7516, section 7.1). A JSON object starts with eyJ, eyA or ewo.
	{hints: []string{"eyj", "eya", "ewo"}, re: regexp.MustCompile(`e(?:yJ|yA|wo)[\w-]{5,}={0,2}(?:\.[\w-]*={0,2}){2,4}`)},
	// The userinfo of a URL (RFC 3986, section 3.2.1), and similar credentials in database DSNs and curl options.
	{
		hints: []string{"@"}, re: regexp.MustCompile(`://([^\s/:@"'<>]*:[^\s"<>]*)@`),
		valid: func(s string) bool { return !portAndPath.MatchString(s) },
	},
	{hints: []string{"@tcp(", "@unix("}, re: regexp.MustCompile(`(\w+:\S+)@(?:tcp|unix)\(`)},
	{
		hints: []string{" -u", " --user"},
		re:    regexp.MustCompile(` (?:-u|--user)[ =]?("[^"]*:[^"]*"|'[^']*:[^']*'|[^\s:]+:\S+)`),
	},
	{hints: []string{"bearer"}, re: regexp.MustCompile(`(?i)bearer\s+([^\s"'<>&,;]+)`)},
	{
		hints: []string{"basic", "negotiate", "ntlm"},
		re:    regexp.MustCompile(`(?i)\b(?:basic|negotiate|ntlm) +([a-z\d+/]{8,}={0,2})`),
		valid: func(s string) bool { return s[1:] != fold(s[1:]) },
	},
	{hints: []string{"identified"}, re: regexp.MustCompile(`(?i)identified\s+by\s+('[^']*'?|"[^"]*"?|\S+)`)},
	// Password hashes in modular crypt format.
	{
		hints: []string{"$2", "$5$", "$6$", "$y$", "$argon2", "$scrypt", "$pbkdf2"},
		re:    regexp.MustCompile(`\$(?:2[abxy]?|[56y]|argon2\w*|scrypt|pbkdf2[\w-]*)\$[\w./+=,$]{16,}`),
	},
}

var portAndPath = regexp.MustCompile(`^[^:]*:\d+/`)

// valueShapes are masked last, in the text that is about to leave the node.
var valueShapes = []shape{
	{hints: []string{"@", "%40"}, re: regexp.MustCompile(`(?i)[\pL\d._%+\-]+(?:@|%40)[\pL\d\-]+(?:\.[\pL\d\-]+)+`)},
	{re: regexp.MustCompile(`\d(?:[ ._+\-\t\x{a0}\x{2013}]{0,3}\d){12,}|\d{4}(?:[/,]\d{4}){3}`), valid: hasCardNumber},
	{re: regexp.MustCompile(`\b[A-Z]{2}\d\d(?: ?[A-Z\d]{4}){2,7}(?: ?[A-Z\d]{1,3})?`), valid: hasIBAN},
	{hints: []string{"-"}, re: regexp.MustCompile(`\b\d{3}-\d\d-\d{4}\b`)}, // US Social Security number
	// API keys with a vendor prefix.
	{
		re: regexp.MustCompile(
			`\b(?:[sr]k_(?:live|test)_|whsec_|gh[pousr]_|github_pat_|glpat-|xox[abeprs]-|sk-(?:proj|ant)-|hvs\.|shpat_|AIza|A[KS]IA|ya29\.)[\w.\-]{8,}`),
	},
}

func findShapes(shapes []shape, text string) []span {
	var spans []span
	folded := fold(text)
	for _, s := range shapes {
		if s.hints != nil && !slices.ContainsFunc(s.hints, func(hint string) bool { return strings.Contains(folded, hint) }) {
			continue
		}
		for _, at := range s.re.FindAllStringSubmatchIndex(text, -1) {
			found := span{at[len(at)-2], at[len(at)-1]}
			if s.valid == nil || s.valid(text[found.start:found.end]) {
				spans = append(spans, found)
			}
		}
	}
	return spans
}

// A card number has 13 to 19 digits, in groups or not, and a check digit (ISO/IEC 7812).
const (
	minCard = 13
	maxCard = 19
)

func hasCardNumber(run string) bool {
	digits := slices.DeleteFunc([]byte(run), func(c byte) bool { return !isDigit(c) })
	for start := 0; start+minCard <= len(digits); start++ {
		for n := minCard; n <= maxCard && start+n <= len(digits); n++ {
			if luhn(digits[start : start+n]) {
				return true
			}
		}
	}
	return false
}

func luhn(number []byte) bool {
	sum := 0
	for i := range number {
		d := int(number[len(number)-1-i] - '0')
		if i%2 == 1 {
			if d *= 2; d > 9 {
				d -= 9
			}
		}
		sum += d
	}
	return sum%10 == 0
}

// hasIBAN reports whether run starts with an account number that has valid check digits (ISO 13616).
func hasIBAN(run string) bool {
	const minIBAN = 15
	run = strings.ReplaceAll(run, " ", "")
	for n := minIBAN; n <= len(run); n++ {
		remainder := 0
		for _, c := range []byte(run[4:n] + run[:4]) {
			if isDigit(c) {
				remainder = (remainder*10 + int(c-'0')) % 97
			} else {
				remainder = (remainder*100 + int(c-'A') + 10) % 97
			}
		}
		if remainder == 1 {
			return true
		}
	}
	return false
}

// The minimum lengths of generated tokens. The minimum is higher for hexadecimal strings, because short hexadecimal
// strings are usually object IDs and asset hashes.
const (
	minMixedToken = 16
	minToken      = 20
	minHexToken   = 32
)

// randomTokens returns the spans of text that look generated: keys, session IDs, and encoded data.
func randomTokens(text string) []span {
	var spans []span
	for start := 0; start < len(text); start++ {
		end := start
		for end < len(text) && isBase64Byte(text[end]) {
			end++
		}
		if run := text[start:end]; len(run) >= minMixedToken {
			if start > 0 && text[start-1] == '%' && len(decode(text[start-1:start+2])) == 1 {
				start, run = start+2, run[2:]
			}
			if isMixedToken(run) || concealsFields(run) {
				spans = append(spans, span{start, end})
			} else {
				spans = append(spans, singleCaseTokens(run, start)...)
			}
		}
		start = end
	}
	return spans
}

var alnumRun = regexp.MustCompile(`[A-Za-z\d]+`)

// isMixedToken reports whether run mixes cases and digits, and most of it does not split into pronounceable words.
func isMixedToken(run string) bool {
	if run == fold(run) || run == strings.ToUpper(run) || len(run) < minToken && !strings.ContainsAny(run, "0123456789") {
		return false
	}
	irregular := 0
	for _, chunk := range alnumRun.FindAllString(run, -1) {
		words := splitName(chunk)
		if len(words) == 1 || isHex(chunk) {
			continue
		}
		at := 0
		for _, word := range words {
			if len(word) < 3 || !isLower(chunk[at+1]) || !strings.ContainsAny(word, "aeiouy") {
				irregular += len(word)
			}
			at += len(word)
		}
	}
	return 2*irregular >= len(run)
}

// singleCaseTokens returns the long hexadecimal and base32 strings in run, which starts at offset.
func singleCaseTokens(run string, offset int) []span {
	var spans []span
	for _, at := range alnumRun.FindAllStringIndex(run, -1) {
		chunk := run[at[0]:at[1]]
		if len(chunk) < minToken || strings.HasPrefix(chunk, "0x") || distinctBytes(chunk) < 8 { // SQL literals and padding
			continue
		}
		random := chunk == strings.ToUpper(chunk) || len(splitName(fold(chunk))) >= 4
		if isHex(chunk) {
			random = len(chunk) >= minHexToken
		}
		if random {
			spans = append(spans, span{offset + at[0], offset + at[1]})
		}
	}
	return spans
}

// concealsFields reports whether run is the base64 encoding of a text with fields.
func concealsFields(run string) bool {
	plain := decodeBase64(run)
	return isText(plain) && hasFields(plain)
}

// isEncodedCommand reports whether run is the base64 encoding of words without fields, such as a shell command.
func isEncodedCommand(run string) bool {
	plain := decodeBase64(run)
	return isText(plain) && strings.ContainsAny(plain, " <(") && !hasFields(plain) && len(randomTokens(plain)) == 0
}

func isText(s string) bool { return slices.Equal(printableRuns(s, len(s)), []string{s}) }

func isHex(s string) bool { return strings.Trim(fold(s), "0123456789abcdef") == "" }

func distinctBytes(s string) int {
	b := []byte(s)
	slices.Sort(b)
	return len(slices.Compact(b))
}
