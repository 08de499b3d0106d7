// Makes keys and values like those of Kubernetes, and writes, lists and watches them.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand"
	"sync"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix = "/registry/pods/"
	// workers is the number of concurrent requests for single objects.
	workers = 50
	// A batch stays below etcd's default limits of 128 operations and 1.5 MiB.
	maxBatchPuts  = 125
	maxBatchBytes = 1 << 20
	batchWriters  = 4
	// valuePoolBytes is more than the window of a compressor, which thus gains nothing from reused values.
	valuePoolBytes = 16 << 20
)

var toPrefixEnd = v3.WithRange(v3.GetPrefixRangeEnd(prefix))

// key scatters the objects, so that the order of the keys is not the order of their creation.
func key(object int) string {
	return fmt.Sprintf("%steam-%03d/web-%08x", prefix, object%200, uint32(object)*2654435761)
}

var valuePool = sync.OnceValue(func() string { return newText(valuePoolBytes) })

func pooledValue(bytes int) string { return valuePool()[rand.Intn(valuePoolBytes-bytes):][:bytes] }

func newValue() string { return pooledValue(*valueBytes) }

// newText returns text that compresses as the objects of an API server do, or random bytes with -incompressible.
// It has new words and repeats of recent text in equal numbers. README.md compares it with real objects.
func newText(length int) string {
	const letters, recentBytes, longestRepeat = "abcdefghijklmnopqrstuvwxyz0123456789-./:", 1024, 31

	text := make([]byte, 0, length+longestRepeat)
	for len(text) < length {
		switch {
		case *incompressible:
			text = binary.LittleEndian.AppendUint64(text, rand.Uint64())
		case len(text) >= recentBytes && rand.Intn(2) == 0:
			start := len(text) - between(longestRepeat+1, recentBytes)
			text = append(text, text[start:][:between(4, longestRepeat)]...)
		default:
			for range between(4, 11) {
				text = append(text, letters[rand.Intn(len(letters))])
			}
		}
	}
	return string(text[:length])
}

func between(least, most int) int { return least + rand.Intn(most-least+1) }

// putIf sends kube-apiserver's transaction, whose comparison has to hold, and returns the new revision.
func (c *cluster) putIf(worker int, comparison v3.Cmp, key, value string) int64 {
	defer c.writes.add(time.Now(), nil)
	answer := must(c.client(worker).Txn(c.ctx).If(comparison).Then(v3.OpPut(key, value)).Else(v3.OpGet(key)).Commit())
	if !answer.Succeeded {
		panic(fmt.Errorf("%s does not have the revision of its last write", key))
	}
	return answer.Header.Revision
}

// fill writes the first `count` objects.
func (c *cluster) fill(count int, options ...v3.OpOption) {
	c.writeBatches(count, func(object int) v3.Op { return v3.OpPut(key(object), newValue(), options...) })
}

func (c *cluster) writeBatches(count int, put func(object int) v3.Op) {
	batchPuts := max(1, min(maxBatchPuts, maxBatchBytes / *valueBytes))
	c.parallel(batchWriters, func(writer int) {
		for first := writer * batchPuts; first < count; first += batchWriters * batchPuts {
			batch := make([]v3.Op, min(batchPuts, count-first))
			for i := range batch {
				batch[i] = put(first + i)
			}
			must(c.client(writer).Txn(c.ctx).Then(batch...).Commit())
		}
	})
}

func (c *cluster) count(client *v3.Client) int {
	return int(must(client.Get(c.ctx, prefix, v3.WithPrefix(), v3.WithCountOnly())).Count)
}

func (c *cluster) getAtRandom(gets, stored int) {
	c.parallel(workers, func(worker int) {
		for range gets / workers {
			checkCount("objects", len(must(c.client(worker).Get(c.ctx, key(rand.Intn(stored)))).Kvs), 1)
		}
	})
}

// list reads all objects at one revision, in pages of `limit`, or in one response if that is 0.
func (c *cluster) list(client *v3.Client, limit int64, options ...v3.OpOption) {
	c.listExpecting(*objects, client, limit, options...)
}

func (c *cluster) listExpecting(stored int, client *v3.Client, limit int64, options ...v3.OpOption) {
	from, revision, seen := prefix, int64(0), 0
	for {
		page := must(client.Get(c.ctx, from, append(options, toPrefixEnd, v3.WithLimit(limit), v3.WithRev(revision))...))
		if seen += len(page.Kvs); !page.More {
			break
		}
		if from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"; revision == 0 {
			revision = page.Header.Revision
		}
	}
	checkCount("objects", seen, stored)
}

// awaitEvents watches a prefix until it has seen `count` events that are newer than the revision `after`.
func (c *cluster) awaitEvents(client *v3.Client, watched string, after int64, count int, options ...v3.OpOption) {
	watching, cancel := context.WithCancel(c.ctx)
	defer cancel()
	for response := range client.Watch(watching, watched, append(options, v3.WithPrefix(), v3.WithRev(after+1))...) {
		check(response.Err())
		if count -= len(response.Events); count <= 0 {
			return
		}
	}
	panic(fmt.Errorf("the watch of %s ended with %d events missing", watched, count))
}
