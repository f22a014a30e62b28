// The data key cache, which lets one call cover many values.

package chancery

import (
	"cmp"
	"container/list"
	"context"
	"sync"
	"time"

	"example.com/chancery/internal/ciphertext"
)

// CacheLimits bounds the reuse of data keys. Zero fields have their defaults.
//
// Values with the same key and [AssociatedData] share a data key. A cached data key keeps working for up to MaxAge
// after its key is disabled or destroyed, or the caller's access is revoked.
type CacheLimits struct {
	// MaxAge is how long a data key is used. Default: 5 minutes. Maximum: 24 hours.
	MaxAge time.Duration
	// MaxMessages is how many values one data key encrypts. Default: 10,000. Maximum: 2³².
	MaxMessages uint64
	// MaxBytes is how much one data key encrypts. A larger value gets its own. Default: 16 GiB. Maximum: 256 TiB.
	MaxBytes uint64
	// Capacity is the number of data keys, for encryption and decryption together. Default: 200. Maximum: 2,000.
	Capacity int
}

// keyCache holds the most recently used data keys. The lookups of a nil cache always call the node.
type keyCache struct {
	limits CacheLimits
	now    func() time.Time

	mutex   sync.Mutex
	entries map[cacheID]*cacheEntry
	// The IDs of the entries, most recently used first.
	order list.List
}

// cacheID has either key, for encryption, or wrapped, for decryption. A data key for encryption is never used to
// decrypt, because the caller may lack that permission.
type cacheID struct {
	key, wrapped string
	binding      ciphertext.Binding
}

type cacheEntry struct {
	// Closed once key and err are set. Concurrent callers share one call.
	ready chan struct{}
	key   ciphertext.DataKey
	err   error

	// A wall-clock time, because the timer does not run while the machine is suspended.
	expires         time.Time
	timer           *time.Timer
	messages, bytes uint64
	position        *list.Element
}

type fetchKey func(context.Context) (ciphertext.DataKey, error)

func newKeyCache(limits CacheLimits, now func() time.Time) (*keyCache, error) {
	limits.MaxAge = cmp.Or(limits.MaxAge, 5*time.Minute)
	limits.MaxMessages = cmp.Or(limits.MaxMessages, 10_000)
	limits.MaxBytes = cmp.Or(limits.MaxBytes, 16<<30)
	limits.Capacity = cmp.Or(limits.Capacity, 200)
	if limits.MaxAge < 0 || limits.MaxAge > 24*time.Hour || limits.MaxMessages > 1<<32 || limits.MaxBytes > 1<<48 ||
		limits.Capacity < 0 || limits.Capacity > 2000 {
		return nil, invalidArgument("invalid cache limit: use at most 24h, 2^32 messages, 256 TiB and 2000 keys")
	}
	return &keyCache{limits: limits, now: now, entries: map[cacheID]*cacheEntry{}}, nil
}

func (c *keyCache) forEncryption(
	ctx context.Context, key string, binding ciphertext.Binding, size int, generate fetchKey,
) (ciphertext.DataKey, error) {
	if c == nil || uint64(size) > c.limits.MaxBytes {
		return generate(ctx)
	}
	return c.reserve(ctx, cacheID{key: key, binding: binding}, 1, uint64(size), generate).wait(ctx)
}

func (c *keyCache) forDecryption(
	ctx context.Context, wrapped []byte, binding ciphertext.Binding,
	decrypt func(context.Context, []byte) ([]byte, error),
) ([]byte, error) {
	if c == nil {
		return decrypt(ctx, wrapped)
	}
	unwrap := func(ctx context.Context) (ciphertext.DataKey, error) {
		plaintext, err := decrypt(ctx, wrapped)
		return ciphertext.DataKey{Plaintext: plaintext}, err
	}
	key, err := c.reserve(ctx, cacheID{wrapped: string(wrapped), binding: binding}, 0, 0, unwrap).wait(ctx)
	return key.Plaintext, err
}

func (c *keyCache) clear() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for id := range c.entries {
		c.remove(id)
	}
}

// reserve counts a use against an entry that has room for it.
func (c *keyCache) reserve(ctx context.Context, id cacheID, messages, bytes uint64, fetch fetchKey) *cacheEntry {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	entry := c.entries[id]
	if entry == nil || !c.now().Before(entry.expires) ||
		entry.messages+messages > c.limits.MaxMessages || entry.bytes+bytes > c.limits.MaxBytes {
		c.remove(id)
		entry = c.add(ctx, id, fetch)
	}
	entry.messages += messages
	entry.bytes += bytes
	c.order.MoveToFront(entry.position)
	return entry
}

// add creates an entry and starts its call. The caller holds the mutex.
func (c *keyCache) add(ctx context.Context, id cacheID, fetch fetchKey) *cacheEntry {
	if len(c.entries) == c.limits.Capacity {
		c.remove(c.order.Back().Value.(cacheID))
	}
	entry := &cacheEntry{ready: make(chan struct{}), expires: c.now().Round(0).Add(c.limits.MaxAge)}
	drop := func() {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		if c.entries[id] == entry {
			c.remove(id)
		}
	}
	entry.timer, entry.position = time.AfterFunc(c.limits.MaxAge, drop), c.order.PushFront(id)
	c.entries[id] = entry
	go func() {
		// The first caller's cancellation must not fail the others. The client's timeout still applies.
		if entry.key, entry.err = fetch(context.WithoutCancel(ctx)); entry.err != nil {
			drop()
		}
		close(entry.ready)
	}()
	return entry
}

// remove deletes an entry if it exists. The caller holds the mutex.
func (c *keyCache) remove(id cacheID) {
	if entry := c.entries[id]; entry != nil {
		entry.timer.Stop()
		c.order.Remove(entry.position)
		delete(c.entries, id)
	}
}

func (e *cacheEntry) wait(ctx context.Context) (ciphertext.DataKey, error) {
	select {
	case <-e.ready:
		return e.key, e.err
	case <-ctx.Done():
		return ciphertext.DataKey{}, toError(ctx.Err())
	}
}
