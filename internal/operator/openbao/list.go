// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"iter"
	"net/url"
	"slices"
	"strings"

	"github.com/openbao/openbao/api/v2"
	"golang.org/x/sync/errgroup"
)

const (
	pageSize            = "1000" // entries of a list in one request
	maxParallelRequests = 16     // requests: enough to keep OpenBao busy, few enough that logins do not wait
)

// page is a part of a list, with details of type T.
type page[T any] struct {
	Keys    []string
	Details map[string]T `json:"key_info"`
}

// list yields the keys below a path that begin with a prefix, each with its details. A short page
// need not be the last, since a policy may filter it. A list without pages comes with a warning.
// OpenBao gives the same 404 for a page that was filtered whole as for the end, so such a page
// ends the list.
func list[T any](c *Client, path, prefix string) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		for after, limit, complete := prefix, pageSize, false; !complete; {
			response := c.readPage(path, after, &limit)
			p := decode[page[T]](c, path, response.Data)
			if len(p.Keys) == 0 || p.Keys[len(p.Keys)-1] == after {
				return
			}
			for _, after = range p.Keys {
				if !strings.HasPrefix(after, prefix) || !yield(after, p.Details[after]) {
					return
				}
			}
			complete = slices.ContainsFunc(response.Warnings, isIgnoredFieldWarning)
		}
	}
}

// readPage reads the entries after a key. A policy with a lower pagination_limit refuses our limit,
// which then becomes "max". Without such a policy that would be the whole list.
func (c *Client) readPage(path, after string, limit *string) api.Secret {
	if strings.Contains(path, "/certs/") { // PKI shows serial numbers with colons, and sorts them with dashes
		after = strings.ReplaceAll(after, ":", "-")
	}
	child := c.Try()
	response := child.get("list", path, url.Values{"list": {"true"}, "after": {after}, "limit": {*limit}})
	if Denied(child.Err()) && *limit != "max" {
		*limit = "max"
		return c.readPage(path, after, limit)
	}
	c.Fail(child.Err())
	return response
}

// Keys returns the keys below a path.
func (c *Client) Keys(path string) (keys []string) {
	for key := range list[any](c, path, "") {
		keys = append(keys, key)
	}
	return keys
}

// Each calls read for several items at once, and returns the results in the order of the items.
func Each[T, R any](items []T, read func(T) R) []R {
	results := make([]R, len(items))
	var group errgroup.Group
	group.SetLimit(maxParallelRequests)
	for i, item := range items {
		group.Go(func() error {
			results[i] = read(item)
			return nil
		})
	}
	_ = group.Wait() // the client keeps the error
	return results
}

// withoutNil leaves out the records that were deleted after they were listed.
func withoutNil[T any](records []*T) []*T {
	return slices.DeleteFunc(records, func(r *T) bool { return r == nil })
}
