package blobs

import (
	"sync"
)

// maxMemo limits the number of keys in a memo, which has no other eviction.
const maxMemo = 50_000

// memo caches the latest value and its input for each key. The zero value is ready to use.
type memo[K, From comparable, V any] struct {
	mu   sync.Mutex
	last map[K]memoEntry[From, V]
}

type memoEntry[From, V any] struct {
	from  From
	value V
}

// get returns the cached value if its input equals from, and calls build otherwise. The value is shared and must not be
// modified.
func (m *memo[K, From, V]) get(key K, from From, build func() (V, error)) (V, error) {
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
