// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
)

// An InstallGuard runs before the package in file is installed on a host. Its error prevents the installation.
type InstallGuard func(ctx context.Context, file string) error

// GuardInstall makes [Client.Upgrade] and [Client.Identify] call guard before they install a package on h. That
// ends with [Client.Disconnect].
func (c *Client) GuardInstall(h *fleet.Host, guard InstallGuard) { c.runnerFor(h).installGuard = guard }

func (runner *hostRunner) checkInstall(ctx context.Context, p *Package) error {
	if runner.installGuard == nil {
		return nil
	}
	return runner.installGuard(ctx, p.File)
}

// AddToPolicy passes checksums to "omen runtime-policy add" on the tenant's host, and returns its JSON output.
func (c *Client) AddToPolicy(ctx context.Context, tenant fleet.Host, policy string, checksums []byte) ([]byte, error) {
	return c.RunOmen(ctx, tenant, checksums, "runtime-policy", "add", "--output", "json", "--", policy, "-")
}

// RunOmen runs omen as root on the tenant's host, and returns its output. It uses a connection of its own, because
// the rollout may be working on that host.
func (c *Client) RunOmen(ctx context.Context, tenant fleet.Host, input []byte, args ...string) (output []byte, err error) {
	omen := "omen"
	switch {
	case IsLocal(tenant.SSH):
		if omen, err = os.Executable(); err != nil {
			return nil, err
		}
	case tenant.SSHSetting == fleet.Off:
		return nil, errors.New("the fleet file has ssh = false for that host")
	case !tenant.SSH.ExplicitUser:
		tenant.SSH.User = c.User(ctx, tenant.SSH.Host)
	}
	runner := newHostRunner(&tenant)
	defer runner.disconnect(ctx)
	// In a directory that has a file named "-", omen would read that file.
	output, err = runner.runScript(ctx, bytes.NewReader(input), `cd / && exec "$@"`, append([]string{omen}, args...)...)
	if failure, ok := errors.AsType[*Error](err); ok {
		for _, line := range failure.output {
			if message, isError := strings.CutPrefix(line, "omen: error: "); isError {
				return nil, errors.New(message)
			}
		}
	}
	return output, err
}
