// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"fmt"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

// maxDetailedPageSize is the maximum number of hosts on one page of hosts/detailed.
const maxDetailedPageSize = 1000

func (b *backend) pathHostsDetailed() *framework.Path {
	fields := pageFields()
	fields["limit"] = &framework.FieldSchema{
		Type: framework.TypeInt, Query: true, Default: maxDetailedPageSize, Description: "Maximum number of hosts to return, at most " +
			"1000. If there are more, a warning gives the start of the next page.",
	}
	return &framework.Path{
		Pattern:      "hosts/detailed/?$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "hosts-detailed"},
		Fields:       fields,
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ListOperation: &framework.PathOperation{
				Callback: b.listHostsDetailed, Summary: "List the hosts with their details.",
				Responses: okResponses(detailedListFields()), ForwardPerformanceStandby: true,
			},
		},
		HelpSynopsis:    hostsDetailedSynopsis,
		HelpDescription: hostsDetailedDescription,
	}
}

func (b *backend) listHostsDetailed(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	limit := d.Get("limit").(int)
	if limit <= 0 || limit > maxDetailedPageSize {
		limit = maxDetailedPageSize
	}
	names, err := req.Storage.ListPage(ctx, hostPrefix, d.Get("after").(string), limit+1)
	if err != nil {
		return nil, err
	}
	hasMore := len(names) > limit
	names = names[:min(len(names), limit)]
	rd := b.cachedReader(req.Storage)
	info := map[string]any{}
	for _, name := range names {
		h, err := get[host](ctx, rd, hostPrefix+name)
		if err != nil {
			return nil, err
		}
		if h == nil {
			continue // deleted since it was listed
		}
		if info[name], err = b.describeHost(ctx, rd, name, h); err != nil {
			return nil, err
		}
	}
	resp := logical.ListResponseWithInfo(names, info)
	if hasMore {
		resp.AddWarning(fmt.Sprintf("this page has %d hosts, and there are more. Next page: after=%s", len(names), names[limit-1]))
	}
	return resp, nil
}

const (
	hostsDetailedSynopsis    = "List the hosts with their details, page by page."
	hostsDetailedDescription = `
Hosts are sorted by name. The active node handles the request, because only it knows when
hosts last logged in.
`
)
