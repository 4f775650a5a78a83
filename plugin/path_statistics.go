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
					"since":      {Type: framework.TypeString, Description: "When the process started counting, RFC 3339."},
					"challenges": {Type: framework.TypeInt64, Description: "Number of challenges issued."},
					"logins":     {Type: framework.TypeInt64, Description: "Number of successful logins."},
					"refused":    {Type: framework.TypeMap, Description: "Number of refused requests by rule."},
					"would_refuse": {Type: framework.TypeMap, Description: "Number of logins that a monitored check " +
						"would have refused, by role/check."},
					"alarms": {Type: framework.TypeSlice, Description: "The last 100 alarms; for each rule and TPM " +
						"only the latest: at, rule, host, tpm_id, detail, times."},
					"last_seen_writes": {Type: framework.TypeInt64, Description: "Number of transactions that stored when hosts last logged in."},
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
	statisticsSynopsis    = "Read counters and alarms of the active node."
	statisticsDescription = `
Counters are kept in memory and restart with the process: after a fail-over, a reload or
an upgrade. An alarm means that something happened that honest hosts do not cause: the
counters of a TPM went back (clone), or a ticket was used by the wrong TPM (ticket).
Alarms are also written to the server log, as alarm.
`
)
