// SPDX-License-Identifier: Apache-2.0

package openbao

import "sync"

// Progress is the state of a read that covers many hosts.
type Progress struct {
	Subject string // what is read, such as "PKI roles"
	Done    int    // number of hosts whose objects have been read
	Total   int    // number of hosts; 0 if it is not known yet
}

func (c *Client) reportProgress(p Progress) {
	if c.OnProgress != nil {
		c.OnProgress(p)
	}
}

// ParallelMapHosts is like [ParallelMap], for items that belong to hosts. It calls [Client.OnProgress]
// whenever all items of a host have been read.
func ParallelMapHosts[T, R any](c *Client, subject string, items []T, hostOf func(T) string, read func(T) R) []R {
	unread := map[string]int{}
	for _, item := range items {
		unread[hostOf(item)]++
	}
	var mu sync.Mutex
	progress := Progress{Subject: subject, Total: len(unread)}
	return ParallelMap(items, func(item T) R {
		result := read(item)
		mu.Lock()
		defer mu.Unlock()
		unread[hostOf(item)]--
		if unread[hostOf(item)] == 0 {
			progress.Done++
			c.reportProgress(progress)
		}
		return result
	})
}
