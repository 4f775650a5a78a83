// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"iter"
	"net/url"
	"slices"
	"strings"

	"github.com/openbao/openbao/api/v2"
	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/util/listlimit"
)

const (
	pageSize            = "1000" // list entries per request
	prefixPageSize      = "16"   // small, because OpenBao fills the page with keys beyond the prefix
	maxParallelRequests = 16     // enough to keep OpenBao busy without delaying logins
)

// maxListedCertificates limits a list of certificates, which has the expired ones too until OpenBao tidies them.
const maxListedCertificates = 1_000_000

// page is one page of a list response, with per-key details of type T.
type page[T any] struct {
	Keys    []string
	Details map[string]T `json:"key_info"`
}

// list yields the keys below path that start with prefix, each with its details.
//
// It keeps reading after a short page, because a policy may have filtered out keys. It stops at an
// empty page, because OpenBao returns the same 404 for a fully filtered page as for the end of the
// list. It also stops if OpenBao warns that it ignored the pagination, because that response is the
// complete list. A list that exceeds the limits of package listlimit stops the client.
func list[T any](c *Client, path, prefix string) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		after := prefix
		limit := pageSize
		if prefix != "" {
			limit = prefixPageSize
		}
		counter := listlimit.Counter{MaxEntries: listlimit.Entries}
		if isCertificateList(path) {
			counter.MaxEntries = maxListedCertificates
		}
		for {
			response := c.readPage(path, after, &limit)
			p, size := decodeWithSize[page[T]](c, path, response.Data)
			if len(p.Keys) == 0 || p.Keys[len(p.Keys)-1] == after {
				return
			}
			if err := counter.Add(len(p.Keys), size); err != nil {
				c.Failf(`see "Limits on input" in /usr/share/doc/omen/docs/reference/input-limits.md`, "list %s: %w", path, err)
				return
			}
			for _, key := range p.Keys {
				if !strings.HasPrefix(key, prefix) || !yield(key, p.Details[key]) {
					return
				}
				after = key
			}
			if slices.ContainsFunc(response.Warnings, isIgnoredFieldWarning) {
				return
			}
		}
	}
}

func isCertificateList(path string) bool { return strings.Contains(path, "/certs/") }

// readPage reads the page that starts after the given key. If the request is denied, as by a policy
// with a lower pagination_limit, readPage sets *limit to "max" and tries again. "max" is not the
// default, because without such a policy it would return the whole list.
func (c *Client) readPage(path, after string, limit *string) api.Secret {
	// The PKI engine lists serial numbers with colons, but sorts them by their storage keys, which
	// use dashes.
	if isCertificateList(path) {
		after = strings.ReplaceAll(after, ":", "-")
	}
	child := c.Child()
	response := child.get("list", path, url.Values{"list": {"true"}, "after": {after}, "limit": {*limit}})
	if IsDenied(child.Err()) && *limit != "max" {
		*limit = "max"
		return c.readPage(path, after, limit)
	}
	c.Fail(child.Err())
	return response
}

// ListKeys returns the keys below a path.
func (c *Client) ListKeys(path string) (keys []string) {
	for key := range list[any](c, path, "") {
		keys = append(keys, key)
	}
	return keys
}

// ParallelMap calls read for each item, with bounded concurrency, and returns the results in the
// order of the items.
func ParallelMap[T, R any](items []T, read func(T) R) []R {
	results := make([]R, len(items))
	var group errgroup.Group
	group.SetLimit(maxParallelRequests)
	for i, item := range items {
		group.Go(func() error {
			results[i] = read(item)
			return nil
		})
	}
	_ = group.Wait() // errors are recorded in the client
	return results
}

// withoutNil removes nil entries, which stand for records that were deleted after they were listed.
func withoutNil[T any](records []*T) []*T {
	return slices.DeleteFunc(records, func(r *T) bool { return r == nil })
}
