// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/operator/openbao"
)

// A statusTimer stands for omen-status.service.
type statusTimer struct {
	*lifecycle
	client   *api.Client // has the token that the manual creates, which affects CPU time and each audit entry
	accessor string      // of the auth method
}

func newStatusTimer(ctx context.Context, l *lifecycle) (*statusTimer, error) {
	token, err := l.node.Write(ctx, "auth/token/create-orphan", map[string]any{"policies": []string{"omen-status"}, "period": "720h", "no_default_policy": true})
	if err != nil {
		return nil, err
	}
	client, err := l.admin.Clone()
	if err != nil {
		return nil, err
	}
	client.SetToken(token.Auth.ClientToken)
	mount, err := l.admin.Logical().ReadWithContext(ctx, "sys/"+openbao.DefaultAuthPath)
	if err != nil {
		return nil, err
	}
	return &statusTimer{lifecycle: l, client: client, accessor: fmt.Sprint(mount.Data["accessor"])}, nil
}

// run runs the service's command, and returns the CPU time of that process. It fails unless all hosts are healthy.
func (t *statusTimer) run(ctx context.Context) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, t.options.Omen, "status", "--quiet", "--renew-token")
	cmd.Env = []string{"BAO_TOKEN=" + t.client.Token()}
	if err := t.runCommand(cmd, "status", 0); err != nil {
		return 0, err
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// cpuOverReads divides the CPU time of omen and the server for one run by that of the server for the reads
// that the run cannot avoid.
func (t *statusTimer) cpuOverReads(ctx context.Context) (float64, error) {
	const pairs = 15 // a pair takes seconds, in which a shared machine can change its speed by half
	var statusSeconds, readSeconds []float64
	for range pairs {
		start, err := load.CPUTime(t.cluster)
		if err != nil {
			return 0, err
		}
		own, err := t.run(ctx)
		if err != nil {
			return 0, err
		}
		afterStatus, err := load.CPUTime(t.cluster)
		if err != nil {
			return 0, err
		}
		if err := forEach(ctx, t.hosts, t.readUnavoidable); err != nil {
			return 0, err
		}
		afterReads, err := load.CPUTime(t.cluster)
		if err != nil {
			return 0, err
		}
		statusSeconds = append(statusSeconds, (own + afterStatus - start).Seconds())
		readSeconds = append(readSeconds, (afterReads - afterStatus).Seconds())
	}
	t.options.Logf("CPU seconds of omen status: %.2f, and of the server for the unavoidable reads: %.2f", statusSeconds, readSeconds)
	return load.MedianRatio(statusSeconds, readSeconds), nil
}

// readUnavoidable reads a host's PKI roles and its identity. It also reads the certificates that have IP
// addresses, because OpenBao's certificate list omits those addresses.
func (t *statusTimer) readUnavoidable(ctx context.Context, _ int, h *host) error {
	var paths []string
	for _, c := range h.report.Certificates {
		request := h.request(c.Name)
		paths = append(paths, request.mount+"/roles/"+h.pkiRole(c.Name))
		if request.hasAddresses {
			paths = append(paths, request.mount+"/cert/"+c.Serial)
		}
	}
	for _, path := range paths {
		found, err := t.client.Logical().ReadWithContext(ctx, path)
		if err != nil {
			return err
		}
		if found == nil {
			return fmt.Errorf("%s is missing", path)
		}
	}
	id, err := h.tpm.ID()
	if err != nil {
		return err
	}
	entity, err := t.client.Logical().WriteWithContext(ctx, "identity/lookup/entity", map[string]any{"alias_name": id, "alias_mount_accessor": t.accessor})
	if err == nil && entity == nil {
		return fmt.Errorf("the identity of %s is missing", id)
	}
	return err
}
