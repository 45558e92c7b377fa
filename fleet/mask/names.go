package mask

import (
	"slices"
	"strings"
)

// The default pack of sensitive names. All comparisons ignore case.
var (
	// nameParts match anywhere in a name, after punctuation is removed.
	nameParts = []string{
		"token", "password", "passwd", "passphrase", "passcode", "pwd", "secret", "credential", "authorization",
		"cookie", "jwt",
		"session", "sessid", "signature", "mnemonic", "seedphrase", "recoveryphrase", "securityanswer", "codeverifier",
		"samlresponse", "connectionstring", "email", "ccnum", "cardnum", "creditcard", "cvv", "accountnumber",
		"routingnumber",
		"socialsecurity", "passport", "passwort", "kennwort", "contrasena", "motdepasse",
	}
	// nameWords match a whole word of a name, in the singular or plural.
	nameWords = []string{
		"pass", "pw", "psw", "pswd", "psk", "senha", "auth", "bearer", "assertion", "sig", "hmac", "csrf",
		"xsrf", "sess", "sid",
		"pin", "otp", "totp", "hotp", "mfa", "cvc", "csc", "ssn", "iban",
	}
	// namePairs match a qualifier followed by a noun, with or without a word boundary: apiKey, api_key and apikey.
	// The nouns alone are too common to mask.
	namePairs = pairs(map[string]string{
		"code": "access activation auth backup card confirm confirmation invite login mfa onetime otp pin recovery " +
			"reset security sms " +
			"twofactor 2fa verification verify",
		"key": "access account activation api app application auth client consumer encryption hmac licence license " +
			"master private " +
			"recovery reset shared signing ssh stream subscription transaction",
		"pass": "admin confirm current db login new old root user",
		"pw":   "admin confirm current db login new old root user",
		"pin":  "card new old user",
		"ssn":  "user",
		"iban": "bank user",
		"cvc":  "card",
		"no":   "card",
		"id":   "tax national",
	})
)

func pairs(qualifiers map[string]string) map[string]bool {
	set := map[string]bool{}
	for noun, list := range qualifiers {
		for qualifier := range strings.FieldsSeq(list) {
			set[qualifier+noun] = true
		}
	}
	return set
}

// maxPairWords is the maximum number of words in an entry of namePairs, as in oneTimeCode.
const maxPairWords = 3

// isSensitiveName reports whether the default pack masks the values of name.
func isSensitiveName(name string) bool {
	words := splitName(name)
	joined := strings.Join(words, "")
	if slices.ContainsFunc(nameParts, func(part string) bool { return strings.Contains(joined, part) }) {
		return true
	}
	start := 0
	for i, word := range words {
		if slices.Contains(nameWords, word) || slices.Contains(nameWords, strings.TrimSuffix(word, "s")) {
			return true
		}
		end := start
		for _, next := range words[i:min(len(words), i+maxPairWords)] {
			end += len(next)
			if pair := joined[start:end]; namePairs[pair] || namePairs[strings.TrimSuffix(pair, "s")] {
				return true
			}
		}
		start += len(word)
	}
	// Irregular case, as in pAsS, is not a word boundary.
	return slices.Contains(nameWords, joined) || namePairs[joined]
}

// splitName returns the lower-case words of name. It splits at punctuation, case changes and digits:
// user_SSNValue2 is user, ssn, value, 2.
func splitName(name string) []string {
	var words []string
	folded, start := fold(name), 0
	for i := 0; i <= len(name); i++ {
		separator := i == len(name) || !isAlnum(name[i])
		if !separator && (i == start || !startsWord(name, i)) {
			continue
		}
		if i > start {
			words = append(words, folded[start:i])
		}
		if start = i; separator {
			start++
		}
	}
	return words
}

// startsWord reports whether a word starts at s[i], which follows a letter or digit.
func startsWord(s string, i int) bool {
	previous, c := s[i-1], s[i]
	if isDigit(previous) != isDigit(c) {
		return true
	}
	return isUpper(c) && (isLower(previous) || i+1 < len(s) && isLower(s[i+1]))
}

// lastWord returns the last word of name that is not a number.
func lastWord(name string) string {
	for _, word := range slices.Backward(splitName(name[max(0, len(name)-maxLabel):])) {
		if !isDigit(word[0]) {
			return word
		}
	}
	return ""
}

// entry is a named value among its siblings. Array elements have no name.
type entry struct{ name, value string }

// A field whose name ends in one of labelWords holds a name. A field whose name ends in one of valueWords holds the
// corresponding value.
var (
	labelWords = []string{
		"name", "key", "field", "id", "type", "label", "param", "parameter", "property", "attribute", "header",
		"path", "k", "n",
	}
	valueWords = []string{"value", "values", "val", "v", "text", "content", "data", "string", "input", "answer", "default"}
)

// maxLabel is the maximum length of a value that is treated as a name.
const maxLabel = 64

// isSensitiveLabel reports whether e is a label whose value is a sensitive name, as in name="password".
func (m *Masker) isSensitiveLabel(e entry) bool {
	return len(e.value) <= maxLabel && slices.Contains(labelWords, lastWord(e.name)) &&
		m.sensitive(strings.TrimSpace(e.value))
}

// labeled returns the indexes of the entries that another entry labels with a sensitive name. It recognizes
// {"name":"password","value":"x"} in either order, flat sequences of such pairs, and tuples such as ["password","x"].
func (m *Masker) labeled(entries []entry) []int {
	var found, values []int
	labels := map[string][]entry{}
	for i, e := range entries {
		switch word := lastWord(e.name); {
		case slices.Contains(valueWords, word):
			values = append(values, i)
		case slices.Contains(labelWords, word):
			labels[word] = append(labels[word], e)
		case e.name == "" && i+1 < len(entries) && entries[i+1].name == "" && isIdentifier(e.value) && m.sensitive(e.value):
			found = append(found, i+1)
		}
	}
	for _, same := range labels {
		for k, label := range same {
			if !m.isSensitiveLabel(label) {
				continue
			}
			if len(same) != len(values) { // labels and values cannot be paired
				return append(found, values...)
			}
			found = append(found, values[k])
		}
	}
	return found
}

func isIdentifier(s string) bool {
	return len(s) <= maxLabel && !strings.ContainsFunc(s, func(r rune) bool {
		return r > 'z' ||
			!isAlnum(byte(r)) && r != '_' && r != '-'
	})
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }
func isLower(c byte) bool { return c >= 'a' && c <= 'z' }
func isUpper(c byte) bool { return c >= 'A' && c <= 'Z' }
func isAlnum(c byte) bool { return isDigit(c) || isLower(c) || isUpper(c) }

func hasAlnum(s string) bool {
	return strings.ContainsFunc(s, func(r rune) bool { return r > '~' || isAlnum(byte(r)) })
}
