// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/lists"
)

// ForceFlag is the flag of the join command that allows a move to another fleet.
const ForceFlag = "--force"

// JoinedDocument returns the join document with which a host has joined, or nothing if it has not joined.
// It reads the file directly, which works with every version of omen-agent.
func (c *Client) JoinedDocument(ctx context.Context, h *fleet.Host) ([]byte, error) {
	return c.runnerFor(h).runScript(ctx, nil, `! [ -e "$1" ] || cat "$1"`, "/etc/omen-agent/joined/"+joindoc.FileName)
}

// runJoin runs a join command. An omen-agent that is too old for [ForceFlag] also lacks the checks that
// the flag overrides, so runJoin repeats the command without it. Such an agent accepts no input either.
func (runner *hostRunner) runJoin(ctx context.Context, input io.ReadSeeker, args []string) ([]byte, error) {
	output, err := runner.run(ctx, input, args)
	if err != nil && input == nil && strings.Contains(err.Error(), "unknown flag "+ForceFlag) {
		return runner.run(ctx, nil, lists.Subtract(args, ForceFlag))
	}
	return output, err
}
