package waf

import (
	"reflect"
	"sync"

	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
)

// maxCachedTransformations limits a transaction's cache of transformed values to about 3 MB of entries.
const maxCachedTransformations = 16384

// limitCache empties the transaction's cache of transformed values if it is over the limit.
//
// Coraza 3.8.1 includes a value's position in the cache key, and visits values in map order. With many arguments almost
// every lookup misses, and the cache grows by one entry per rule, value and transformation: 100 MB for 110 KB of JSON.
// Pooled transactions then keep that capacity. Coraza has no setting for the cache, so this uses reflection. If a later
// version renames the field, limitCache does nothing and TestEngine_ManyArgumentsUseLimitedMemory fails.
func limitCache(tx plugintypes.TransactionState) {
	owner, index := cacheField()
	if v := reflect.ValueOf(tx); v.Type() == owner {
		if cache := v.Elem().FieldByIndex(index); cache.Len() > maxCachedTransformations {
			cache.Clear()
		}
	}
}

// cacheField returns Coraza's transaction type and the index of its cache, or nil if it has none.
var cacheField = sync.OnceValues(func() (reflect.Type, []int) {
	empty, err := coraza.NewWAF(coraza.NewWAFConfig())
	if err != nil {
		return nil, nil
	}
	owner := reflect.TypeOf(empty.NewTransaction())
	field, ok := owner.Elem().FieldByName("transformationCache")
	if !ok || field.Type.Kind() != reflect.Map {
		return nil, nil
	}
	return owner, field.Index
})
