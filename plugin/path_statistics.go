// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

func (b *backend) pathStatistics() *framework.Path {
	return &framework.Path{
		Pattern:      "statistics",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "statistics"},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readStatistics, Summary: "Read the counters and alarms of this mount since its process started.",
				ForwardPerformanceStandby: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"since":      {Type: framework.TypeString, Description: "When the process started counting, in RFC 3339 format."},
					"challenges": {Type: framework.TypeInt64, Description: "Number of challenges issued."},
					"logins":     {Type: framework.TypeInt64, Description: "Number of successful logins."},
					"deferred":   {Type: framework.TypeInt64, Description: "Number of challenge requests that got HTTP 429 because the node was overloaded."},
					"refused":    {Type: framework.TypeMap, Description: "Number of refused requests by rule."},
					"would_refuse": {Type: framework.TypeMap, Description: "Number of logins that a check in monitor mode " +
						"would have refused, by role/check."},
					"alarms": {Type: framework.TypeSlice, Description: "The last 100 alarms, with only the latest for each rule and TPM. " +
						"Each has the fields at, rule, host, tpm_id, detail and times."},
					"last_seen_writes": {Type: framework.TypeInt64, Description: "Number of storage transactions that saved the hosts' last login times."},
				}),
			},
		},
		HelpSynopsis:    statisticsSynopsis,
		HelpDescription: statisticsDescription,
	}
}

func (b *backend) readStatistics(context.Context, *logical.Request, *framework.FieldData) (*logical.Response, error) {
	return &logical.Response{Data: b.stats.responseData(b.lastSeen.transactionCount())}, nil
}

const (
	statisticsSynopsis    = "Read the counters and alarms of the active node."
	statisticsDescription = `
The counters are kept in memory, and start from zero after a failover, a reload or an upgrade.

An alarm records an event that honest hosts do not cause. Either a TPM's counters decreased
(rule clone), or the wrong TPM used a ticket (rule ticket). Alarms are also written to the
server's log, with the message "alarm".
`
)
