// SPDX-License-Identifier: Apache-2.0

package plugin

import "sync"

// replayWindowSize is the number of most recent challenge counters that can still be consumed. The
// bitmap takes 256 KiB, and covers more challenges than one node can issue during a challenge's
// lifetime.
const replayWindowSize = 1 << 21

// replayWindow issues challenge counters and tracks which of the last replayWindowSize counters
// have been consumed. Consuming a counter cannot be undone.
type replayWindow struct {
	mu   sync.Mutex
	next uint64
	bits [replayWindowSize / 64]uint64
}

// issue returns a counter that has never been issued before.
func (w *replayWindow) issue() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	counter := w.next
	w.next++
	word, bit := bitPosition(counter)
	w.bits[word] &^= bit // reuse the bit of the counter that leaves the window
	return counter
}

// consume marks counter as used. It returns false if the counter was never issued, is too old, or
// was already used.
func (w *replayWindow) consume(counter uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if counter >= w.next || w.next-counter > replayWindowSize {
		return false
	}
	word, bit := bitPosition(counter)
	if w.bits[word]&bit != 0 {
		return false
	}
	w.bits[word] |= bit
	return true
}

func bitPosition(counter uint64) (word, bit uint64) {
	i := counter % replayWindowSize
	return i / 64, 1 << (i % 64)
}
