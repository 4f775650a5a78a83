// SPDX-License-Identifier: Apache-2.0

// Package listlimit stops the reader of a paginated list whose pages never end. Start reading at [Counter].
package listlimit

import "fmt"

const (
	// Entries is the usual limit on the entries of a list. The largest such list has the PKI roles, of
	// which 10,000 hosts can have 160,000.
	Entries = 250_000

	// maxPages leaves room for the short pages of a policy with a low pagination_limit.
	maxPages = 20_000
	// bytesPerEntry times the limit on entries is the limit on a list's size. A few large entries may use all of it.
	bytesPerEntry = 512
)

// A Counter adds up the pages of one list.
type Counter struct {
	MaxEntries int

	pages, entries, size int
}

// Add counts a page with its number of entries and its size in bytes. It returns an error if the list has
// exceeded a limit.
func (c *Counter) Add(entries, size int) error {
	c.pages++
	c.entries += entries
	c.size += size
	switch maxSize := c.MaxEntries * bytesPerEntry; {
	case c.entries > c.MaxEntries:
		return fmt.Errorf("the list has more than %d entries", c.MaxEntries)
	case c.pages > maxPages:
		return fmt.Errorf("the list has more than %d pages", maxPages)
	case c.size > maxSize:
		return fmt.Errorf("the list is longer than %d MB", maxSize/1e6)
	}
	return nil
}
