package blobs

import (
	"sync"
)

// maxMemo bounds the keys of a memo, which is not told of those that are gone.
const maxMemo = 50_000

// memo has for each key the value that was made last, and from what. Its zero value is empty.
type memo[K, From comparable, V any] struct {
	mu   sync.Mutex
	last map[K]memoEntry[From, V]
}

type memoEntry[From, V any] struct {
	from  From
	value V
}

// of returns what build makes of from. The value is shared, and must not be changed.
func (m *memo[K, From, V]) of(key K, from From, build func() (V, error)) (V, error) {
	m.mu.Lock()
	e, ok := m.last[key]
	m.mu.Unlock()
	if ok && e.from == from {
		return e.value, nil
	}
	v, err := build()
	if err != nil {
		return v, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.last == nil || len(m.last) >= maxMemo {
		m.last = map[K]memoEntry[From, V]{}
	}
	m.last[key] = memoEntry[From, V]{from, v}
	return v, nil
}
