// The ranges, comparisons, writes and deletes of the part `calls`.

package main

import (
	"fmt"
	"slices"

	v3 "go.etcd.io/etcd/client/v3"
)

// otherKey lies outside of the objects' prefix.
const otherKey = "/registry/other"

type rangeCall struct {
	name    string
	from    string
	options []v3.OpOption
}

func overPrefix(name string, options ...v3.OpOption) rangeCall {
	return rangeCall{name, prefix, append(options, toPrefixEnd)}
}

func (c *calls) ranges() []rangeCall {
	keys := make([]string, c.keys)
	for i := range keys {
		keys[i] = key(i)
	}
	slices.Sort(keys)
	limit, old := v3.WithLimit(callLimit), v3.WithRev(c.oldRevision)
	middle := c.oldRevision/2 + 1
	ranges := []rangeCall{
		{"one key", key(0), nil},
		{"one key, serializable", key(0), []v3.OpOption{v3.WithSerializable()}},
		{"one key at an old revision", key(0), []v3.OpOption{old}},
		overPrefix("all"),
		overPrefix("keys only", v3.WithKeysOnly()),
		overPrefix("count", v3.WithCountOnly()),
		overPrefix("count at an old revision", v3.WithCountOnly(), old),
		overPrefix("first page", limit),
		overPrefix("first page at an old revision", limit, old),
		{"last page", keys[c.keys-callLimit], []v3.OpOption{toPrefixEnd, limit}},
		overPrefix("page with min_mod_revision", limit, v3.WithMinModRev(middle)),
		overPrefix("page with max_mod_revision", limit, v3.WithMaxModRev(middle)),
		overPrefix("page with min_create_revision", limit, v3.WithMinCreateRev(middle)),
		overPrefix("page with max_create_revision", limit, v3.WithMaxCreateRev(middle)),
	}
	for target, field := range []string{
		v3.SortByKey:            "key",
		v3.SortByVersion:        "version",
		v3.SortByCreateRevision: "create_revision",
		v3.SortByModRevision:    "mod_revision",
		v3.SortByValue:          "value",
	} {
		ranges = append(ranges,
			overPrefix("page by ascending "+field, limit, v3.WithSort(v3.SortTarget(target), v3.SortAscend)),
			overPrefix("page by descending "+field, limit, v3.WithSort(v3.SortTarget(target), v3.SortDescend)))
	}
	return ranges
}

func (c *calls) commit(operations ...v3.Op) {
	must(c.client(0).Txn(c.ctx).Then(operations...).Commit())
}

func (c *calls) measureRanges() {
	for _, call := range c.ranges() {
		get := v3.OpGet(call.from, call.options...)
		c.repeat("range: "+call.name, func() { must(c.client(0).Do(c.ctx, get)) })
		c.repeat("read-only txn: "+call.name, func() { c.commit(get) })
		c.repeat("writing txn: "+call.name, func() { c.commit(v3.OpPut(otherKey, "x"), get) })
	}
	for _, call := range []rangeCall{
		overPrefix("all"),
		overPrefix("keys only", v3.WithKeysOnly()),
		overPrefix("count", v3.WithCountOnly()),
		overPrefix("first page", v3.WithLimit(callLimit)),
	} {
		c.repeat("range stream: "+call.name, func() {
			for chunk := range must(c.client(0).GetStream(c.ctx, call.from, call.options...)) {
				check(chunk.Err())
			}
		})
	}
}

// measureComparisons uses conditions that hold for all keys, so that an engine cannot stop early.
func (c *calls) measureComparisons() {
	measure := func(field string, condition v3.Cmp) {
		compare := func(then ...v3.Op) {
			if !must(c.client(0).Txn(c.ctx).If(condition.WithPrefix()).Then(then...).Commit()).Succeeded {
				panic(fmt.Errorf("the comparison of each %s failed", field))
			}
		}
		c.repeat("read-only txn: compare each "+field, func() { compare() })
		c.repeat("writing txn: compare each "+field, func() { compare(v3.OpPut(otherKey, "x")) })
	}
	measure("version", v3.Compare(v3.Version(prefix), ">", 0))
	measure("create_revision", v3.Compare(v3.CreateRevision(prefix), ">", 0))
	measure("mod_revision", v3.Compare(v3.ModRevision(prefix), ">", 0))
	measure("lease", v3.Compare(v3.LeaseValue(prefix), "=", 0))
	measure("value", v3.Compare(v3.Value(prefix), "!=", "another value"))
}

func (c *calls) measureWrites() {
	client, value := c.client(0), newValue()
	c.repeat("put", func() { must(client.Put(c.ctx, key(0), value)) })
	c.repeat("put with prev_kv", func() { must(client.Put(c.ctx, key(0), value, v3.WithPrevKV())) })
	c.repeat("put with ignore_value", func() { must(client.Put(c.ctx, key(0), "", v3.WithIgnoreValue())) })
	c.repeat("put with ignore_lease", func() { must(client.Put(c.ctx, key(0), value, v3.WithIgnoreLease())) })
	c.repeat("put in a nested txn", func() { c.commit(v3.OpTxn(nil, []v3.Op{v3.OpPut(key(0), value)}, nil)) })
	c.repeat("delete and put one key", func() {
		must(client.Delete(c.ctx, key(0)))
		must(client.Put(c.ctx, key(0), value))
	})
}

func (c *calls) measureDeletes() {
	measure := func(name string, operation v3.Op) {
		if isSelected(name) {
			c.refill()
			c.once(name, func() { must(c.client(0).Do(c.ctx, operation)) })
		}
	}
	plain, withPrevious := v3.OpDelete(prefix, toPrefixEnd), v3.OpDelete(prefix, toPrefixEnd, v3.WithPrevKV())
	measure("delete all", plain)
	measure("delete all with prev_kv", withPrevious)
	measure("writing txn: delete all", v3.OpTxn(nil, []v3.Op{plain}, nil))
	measure("writing txn: delete all with prev_kv", v3.OpTxn(nil, []v3.Op{withPrevious}, nil))
}
