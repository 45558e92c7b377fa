package waf

import (
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

// exclusions suppress common false positives of the core rule set. They lose few attacks, because an attack usually
// matches several rules.
var exclusions = []managed.Exclusion{
	{Rules: []int{920420}, Reason: "an unusual content type is not an attack; unparsed bodies are inspected as raw bytes"},
	{
		Rules: []int{942100},
		Only: `^[^']*(?:'[^']*'[^']*)*'[^']*` + sqlOperators + `|^[^"]*(?:"[^"]*"[^"]*)*"[^"]*` + sqlOperators +
			"|`[^`]*" + sqlOperators + `|['"` + "`" + `)\d]\s*;?\s*(?:--|#|/\*)|` +
			`;\s*(?:drop|delete|insert|update|select|exec|shutdown|create|alter|waitfor|declare)\b|` + unionSelect +
			`|\b(?:sleep|pg_sleep|benchmark|extractvalue|updatexml|load_file|concat|char|convert)\s*\(|` +
			`\b(?:or|and|xor)\b[\s(]+(?:not\b[\s(]*)?(?:\d+|'[^']*'?|"[^"]*"?|true|false|null)[\s)]*(?:=|like\b)|\(\s*select\b.*\bfrom\b|@@|information_schema|xp_cmdshell|0x[0-9a-f]{6}`,
		Reason: "arithmetic, comparisons and queries in prose parse as SQL but do not break out of a string",
	},
	{
		Rules: []int{942190},
		Only: unionSelect +
			`|\bexec\w*\s*[(\s]+\s*(?:xp|sp)_|;\s*exec|information_schema|@@|into\s+(?:out|dump)file|select\b.*\b(?:user|version|database|benchmark|sleep)\s*\(`,
		Reason: "names such as Union Station Select Foods",
	},
	{Rules: []int{942270}, Only: unionSelect, Reason: "prose such as: the union may select a speaker from its members"},
	{
		Rules:  []int{942151},
		Only:   `['"` + "`" + `;|]|--|/\*|\b(?:select|union|where|having|or|and|by|like|null)\b|^[\W\d]*\w+\s*\(`,
		Except: `^[(\s]*(?:not\s+)?(?:[\w/]+\s+(?:eq|ne|[gl][te])\s|(?:contains|startswith|endswith)\()[^';]*(?:'[^']*'[^';]*)*$`,
		InCode: true,
		Reason: "formulas and OData filters also call functions",
	},
	{
		Rules:  []int{942160},
		Only:   `benchmark|(?:^|['"(,;=+*/|&-]|\b(?:and|or|xor|not|in|by|like|rlike|select|where|having|if|when|then|else|between)\b)[\s(]*(?:\w+\.)?(?:pg_)?sleep\s*\(`,
		Reason: "prose such as: adults sleep(8) hours",
	},
	{
		Rules:  []int{942320},
		Only:   `create|declare\W+[#@]|div\s*\(|exec|lo_|procedure|::|;\s*declare\s|;\s*open\s+[\w-]+\s*(?:;|--|/\*|for\b)`,
		Reason: "prose with a semicolon before the word open",
	},
	{
		Rules:  []int{942290},
		Only:   `(?:^|["'\[.])\$(?:ne|nin|in|eq|gte?|lte?|n?or|and|not|regex|where|exists|elemmatch|type|mod|expr|function|all|size|slice)(?:$|["'\].])`,
		Reason: "GraphQL variables, OData options and analytics keys also start with a dollar sign",
	},
	{
		Rules: []int{942230}, Only: `\bif\s*\(.+,.+,.+\)|\bcase\s+when\b|\bhaving\b[\s(]+['"\d]|\blike\s*['"(]`,
		Reason: "if followed by parentheses is common in prose and code",
	},
	{
		Rules:  []int{942350},
		Only:   `;\s*(?:drop|alter|create|truncate|rename)\s+(?:table|database|user|function|view|index)|;\s*(?:insert\s+into|delete\s+from|update\s+\w+\s+set|select\s+(?:\*|[\w(),@ ]+\s+from\b|\w+\())|;\s*(?:declare|desc|load|shutdown)\b`,
		InCode: true,
		Reason: "prose with a semicolon before the word select",
	},
	{
		Rules:  []int{942540},
		Only:   `;\s*(?:--|#|/\*|drop|delete|insert|update|exec|shutdown|select|create|alter|waitfor|declare|return|$)`,
		Reason: "a quote followed by a semicolon is common in passwords and prose",
	},
	{Rules: []int{942550}, Only: `json_|jsonb|->|@>|<@|\?\||'\s*(?:and|or)\b|'\{`, Reason: "JSON within JSON"},
	{
		Rules:  []int{930100, 930110},
		Only:   `(?:\.\.+;?(?:[\\/]|%2f|%5c|%252f|%c0%af)+){2}|\.\.(?:[\\/]|%2f|%5c).*(?:passwd|shadow|\.ini|web\.config|web-inf|\.ssh|\.env|\.git|id_rsa|\.htaccess|\.log|\.conf|etc/)`,
		Reason: "a single ../ is common in relative links and file paths",
	},
	{
		Rules: []int{930120},
		Only: `passwd|shadow|\bproc/|\.\.[\\/]|id_rsa|\.ssh|\.aws|\.env\b|\.git\b|\.htaccess|win\.ini|boot\.ini|system32|web-inf|web\.config|file:|^/etc/(?:hosts|group|issue|sudoers|crontab|ssh|mysql|nginx|apache2?|httpd)|^[a-z]:\\|[;|&$` +
			"`" + `]`,
		InCode: true, Reason: "system file names are common in support questions, logs and settings",
	},
	{
		Rules:  []int{932235},
		Only:   "[;|`]|^\\s*&|&&|\\$\\(|[<>]\\(|\\n\\s*(?:cat|wget|curl|nc|bash|sh|python|perl|ruby|id|whoami|uname)\\s+[-/'\"$a-z]*[-/'\"$]",
		Except: dataURL, InCode: true,
		Reason: "an ampersand or newline before a word that is also a command, such as mail, file or time",
	},
	{Rules: []int{932260}, Only: `[-/$|;<>]`, Except: dataURL, InCode: true, Reason: "prose such as: wget vs curl"},
	{Rules: []int{932125}, Only: `[;|&]|\$\(`, InCode: true, Reason: "code between backticks in prose"},
	{Rules: []int{932230, 933130}, InCode: true, Reason: "code in markdown"},
	{Rules: []int{932250}, Only: `[-/$|;<>&]`, InCode: true, Reason: "prose such as: ssh works, but slowly"},
	{
		Rules: []int{932370}, Only: `[;|&]`, InCode: true, Except: `^\s*<[a-z]`,
		Reason: "a line of code may start with print, and a newline does not separate Windows commands",
	},
	{
		Rules: []int{932130}, Only: `\$[({]|(?:^|[\s;|&=])[<>]\(`,
		Reason: "stack traces: <anonymous> (file), which the rule sees without the space",
	},
	{
		Rules:  []int{932140},
		Only:   `\bfor\b.*\bdo\b|\bfor\b\s*/|\bif\s+(?:/i|not|exist|errorlevel|defined|cmdextversion)\b|%%`,
		Reason: "if in prose",
	},
	{Rules: []int{932280}, Only: `\{\s*[a-z/.][^{},]*,[^{}]*\}`, Reason: "quantifiers in regular expressions, such as {2,}"},
	{Rules: []int{920120}, Only: `[";=\\]`, Reason: "apostrophes in file names, such as Anna's photo.jpeg"},
	{
		Rules: []int{920540}, Except: `^\s*[{\[]`,
		Reason: "JSON documents, including tokens, use Unicode escapes for accented letters",
	},
	{Rules: []int{932180}, Only: `^\.|\.php|\.htaccess|web\.config`, Reason: "configuration files are uploaded legitimately"},
	{
		Rules:  []int{933160},
		Only:   `<\?|\b(?:system|exec|shell_exec|passthru|eval|assert|popen|proc_open|pcntl_exec|base64_decode|call_user_func|file_get_contents|file_put_contents|fopen|readfile|include|require|phpinfo|create_function|preg_replace|unserialize)\s*\(`,
		Reason: "printf is a function in many languages",
	},
	{
		Rules: []int{933210}, Only: `['")\]}]\s*\(\s*['"$]|\b(?:system|exec|passthru|assert|eval)\b`,
		Reason: "a parenthesized expression after a variable",
	},
	{
		Rules: []int{934100}, Except: `^[(!]*function\(\)\{[^{}]{0,40}$`,
		Reason: "CSP violation reports include the first 40 characters of the blocked script",
	},
	{
		Rules: []int{934110}, Only: `^\W*[a-z][a-z\d+.-]*:/|^\S+$`,
		Reason: "local addresses in prose; a URL that the server fetches is a whole value",
	},
	{
		Rules:  []int{934170, 941170},
		Except: `^data:(?:image/(?:png|jpe?g|gif|webp|avif)|font/\w+|application/pdf);base64,` + base64 + `$`,
		Reason: "images embedded in JSON",
	},
	{
		Rules:  []int{941130},
		Only:   `xlink:href|data:text/html|formaction\s*=|xmlns\s*=\s*["']?https?://www\.w3\.org/(?:1999/xhtml|2000/svg)|pattern\b`,
		Except: `^data:image/(?:png|jpe?g|gif|webp|avif);base64,` + base64 + `$`,
		Reason: "XML namespaces, as in every SAML response",
	},
	{Rules: []int{941100, 941160}, Only: activeHTML, Reason: "rich text editors produce HTML with images, styles and videos"},
	{
		Rules:  []int{941180},
		Only:   `document\.|\.parentnode|\.innerhtml|window\.location|-moz-binding|<!--\s*(?:#|\[if)|<!\[cdata\[`,
		Reason: "rich text editors produce HTML comments",
	},
	{
		Rules:  []int{941390},
		Only:   `<[a-z!/?]|s\s*c\s*r\s*i\s*p\s*t\s*:|\bon\w+\s*=|['"]\s*[-+;,)}|&*/^%]|[-+;,(|&*/^%]\s*['"]|[$#{]\{|^\W*(?:eval|alert|atob|btoa|prompt|confirm|import|fetch|new)\b|\b(?:document|window|location|cookie)\b`,
		Reason: "a function call in prose does not break out of any context",
	},
	{
		Rules: []int{921130}, Only: `[\r\n]\s*(?:set-cookie|location|content-(?:type|length))\s*:|http/\d|\bset-cookie`,
		Reason: "emails are HTML documents",
	},
}

// Patterns shared by the exclusions.
const (
	// dataURL is a whole value that embeds a file (RFC 2397).
	dataURL = `^data:[\w/+. -]*(?:;[\w-]+=[\w.-]+)*;base64,` + base64 + `$`
	// sqlOperators matches the keywords that continue a condition or query after an injected quote.
	sqlOperators = `(?:\b(?:or|and|union|having|like|rlike|between|xor|waitfor|exec|exists)\b|&&|\|\|)`
	// unionSelect matches UNION SELECT followed by columns or a table.
	unionSelect = `\bunion\b(?:[\s(/*+!]|all|distinct)*\bselect\b[\s(/*+!]*(?:\*|null\b|[\d'"@$-]|[\w.` + "`" +
		`]+[\s/*+!)]*(?:,|\(|;|--|#|$|from\b))`
	// activeHTML matches HTML that runs code or alters the surrounding page. Frames with an HTTP source are allowed,
	// for embedded videos and maps.
	activeHTML = `\bon[a-z]+\s*=|s\s*c\s*r\s*i\s*p\s*t\s*[:>/]|<\s*script|<\s*(?:svg|object|embed|base|meta|link|math|form|applet|style|frame|frameset|xml|xss|isindex|import|template)\b|` +
		`<\s*iframe\b[^>]*[\s/"']src\s*=\s*["']?\s*(?:[^h"'\s]|h[^t])|data:\s*(?:[^i\s]|image/svg)|srcdoc|formaction|expression\s*\(|behaviou?r\s*:|-moz-binding|<!\[cdata|<!--\s*\[if`
	// base64 matches the payload of a data URL. The rules see a plus sign as a space.
	base64 = `[a-z0-9+/=_ -]*`
)

// detectors find attacks that the core rule set misses at paranoia level 1. Their IDs lie within the range of its
// detection rules.
var detectors = []managed.Detector{
	{
		ID: 945100, Targets: parameterTargets + "|REQUEST_BODY",
		Operator: `@rx (?i)<!(?:DOCTYPE|ENTITY)[^>]*\b(?:SYSTEM|PUBLIC)\b\s*[\x22']|<!ENTITY\s`, Transformations: "t:none",
		Tag: "attack-xxe", Message: "XML external entity", Reason: "the core rule set has no rule for external entities",
	},
	{
		ID: 945101, Targets: parameterTargets,
		Operator:        `@rx (?:\{\{|\{%|[$#@*]\{)[^{}]*(?:\d\s*[*]\s*['\x22]?\d|__\w+__|\bT\(|\bconfig\b|\bself\b|popen|getRuntime|\bnew\s+java)|\{%\s*(?:for|if|set|import|include)\b[^%]*__|<%=?\s*\d+\s*\*\s*\d+`,
		Transformations: "t:urlDecodeUni",
		Tag:             "attack-ssti", Message: "Server-side template injection",
		Reason: "level 1 covers only two template languages",
	},
	{
		ID: 945102, Targets: parameterTargets,
		Operator: `@rx (?i)['\x22]\s*(?:\|\||&&)\s*['\x22]?\w*['\x22]?\s*(?:===?|!=|<|>)`, Transformations: "t:urlDecodeUni",
		Tag: "attack-sqli", Message: "Condition injected after a quote",
		Reason: "JavaScript conditions are evaluated by document databases",
	},
	{
		ID: 945103, Targets: parameterTargets,
		Operator: `@rx ^rO0AB[\w+/]|(?i)@type\x22\s*:\s*\x22(?:com|org|java|javax|sun)\.`, Transformations: "t:none",
		Tag: "attack-injection-java", Message: "Serialized Java object", Reason: "level 1 covers only the binary form",
	},
	{
		ID: 945104, Targets: parameterTargets, Operator: `@rx (?i)^\s*(?:dict|gopher|ldaps?|tftp|jar|phar|netdoc)://`,
		Transformations: "t:urlDecodeUni",
		Tag:             "attack-ssrf", Message: "URL with a scheme used for server-side request forgery",
		Reason: "level 1 covers only addresses",
	},
	{
		ID: 945105, Targets: parameterTargets,
		Operator:        `@rx (?i)^\s*(?:\||\|\||&&|;|\x60|\$\()\s*(?:id|whoami|uname|ls|pwd|env|ps|hostname|ifconfig|netstat)\b\s*(?:$|[;|&\x60)>-])`,
		Transformations: "t:urlDecodeUni",
		Tag:             "attack-rce", Message: "Command after a shell separator", Reason: "short commands need level 2",
	},
}

// Profile selects a configuration of the core rule set.
type Profile string

// Supported profiles.
const (
	// ProfileTuned is the default. It decodes nested encodings before the rules run, excludes common false positives,
	// and adds detectors for attacks that the core rule set misses.
	ProfileTuned Profile = "tuned"
	// ProfileStock is the unmodified core rule set, for comparison.
	ProfileStock Profile = "stock"
)

func (p Profile) validate() error {
	if p != ProfileTuned && p != ProfileStock {
		return fleet.Invalid("profile", "unknown profile %q: use tuned or stock", p)
	}
	return nil
}

// content returns the built-in rules for the profile.
func (p Profile) content() (managed.Content, error) {
	c, err := BuiltIn()
	if p == ProfileStock {
		c.Setup = strings.TrimSuffix(c.Setup, tunedSetup)
		c.Exclusions, c.Detectors = nil, nil
	}
	return c, err
}

// tunedSetup adapts the core rule set to web APIs. It allows REST methods and the headers for method overrides and
// partial uploads. A body that Coraza has no parser for is inspected as raw bytes, because its line breaks would look
// like attacks if it were parsed as a form.
const tunedSetup = `
SecAction "id:900200,phase:1,pass,t:none,nolog,setvar:'tx.allowed_methods=GET HEAD POST OPTIONS PUT PATCH DELETE'"
SecAction "id:900250,phase:1,pass,t:none,nolog,setvar:'tx.restricted_headers_basic=/content-encoding/ /proxy/ /lock-token/ /if/ /x-http-method/ /x-method-override/ /x-middleware-subrequest/ /expect/'"
SecRule REQUEST_HEADERS:Content-Type "!@rx (?i)^\s*(?:application/x-www-form-urlencoded|multipart/form-data|(?:application(?:/soap\+|/)|text/)xml|(?:application|text)/(?:[a-z0-9.-]+\+)?json)" "id:200006,phase:1,t:none,pass,nolog,ctl:requestBodyProcessor=RAW"
SecRule &REQUEST_HEADERS:Content-Type "@eq 0" "id:200007,phase:1,t:none,pass,nolog,ctl:requestBodyProcessor=RAW"
`

// parameterTargets are the SecLang variables that hold client-supplied parameters.
const parameterTargets = "ARGS|REQUEST_COOKIES|XML:/*"
