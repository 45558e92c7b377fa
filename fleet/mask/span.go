package mask

import (
	"cmp"
	"slices"
	"strings"
)

// span is the half-open range [start, end) of a text.
type span struct{ start, end int }

// occurrences returns where secrets occur in v, in any of their encodings.
func (m *Masker) occurrences(v string) []span {
	folded := fold(v)
	var found []span
	for _, variant := range m.variants {
		for from := 0; ; {
			i := strings.Index(folded[from:], variant)
			if i < 0 {
				break
			}
			found = append(found, span{from + i, from + i + len(variant)})
			from += i + 1
		}
	}
	return found
}

// replaceRanges replaces each group of overlapping or adjacent spans with one Hidden.
func replaceRanges(v string, spans []span) string {
	if len(spans) == 0 {
		return v
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Or(a.start-b.start, a.end-b.end) })
	var b strings.Builder
	pos := 0
	for i := 0; i < len(spans); {
		start, end := spans[i].start, spans[i].end
		for i++; i < len(spans) && spans[i].start <= end; i++ {
			end = max(end, spans[i].end)
		}
		b.WriteString(v[pos:start] + Hidden)
		pos = end
	}
	return b.String() + v[pos:]
}
