// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/wait"
)

// statusInterval is the interval of omen-status.timer.
const statusInterval = 30 * time.Minute

// MeasureDaily measures the CPU time of the status timer and the growth of the audit log, in a fleet of
// o.Hosts hosts. It measures both before and after the hosts get secrets.
func MeasureDaily(ctx context.Context, o Options) (_ map[string]float64, err error) {
	l, err := startRenewedFleet(ctx, o, o.Hosts, (*lifecycle).storeExpired)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.close()) }()
	timer, err := newStatusTimer(ctx, l)
	if err != nil {
		return nil, err
	}
	metrics := map[string]float64{}
	if metrics["status_cpu_over_reads"], err = timer.cpuOverReads(ctx); err != nil {
		return nil, err
	}
	plain, err := l.measureAuditLog(ctx, timer)
	if err != nil {
		return nil, err
	}
	if err := l.addSharedSecrets(ctx, secretName, "backup", "database", "license", "wifi"); err != nil {
		return nil, err
	}
	if metrics["status_cpu_over_reads_secrets"], err = timer.cpuOverReads(ctx); err != nil {
		return nil, err
	}
	withSecret, err := l.measureAuditLog(ctx, timer)
	if err != nil {
		return nil, err
	}
	metrics["audit_status_kb_per_host"] = plain.status
	metrics["audit_check_in_kb"] = plain.checkIn
	metrics["audit_renewal_kb"] = plain.renewal
	metrics["audit_mb_per_host_day"] = plain.mbPerDay(checkInInterval)
	metrics["audit_check_in_kb_secret"] = withSecret.checkIn
	metrics["audit_mb_per_host_day_secret"] = withSecret.mbPerDay(secretsCheckInInterval)
	return metrics, nil
}

// addSharedSecrets stores shared secrets, and grants them to all hosts. Each host reports all of them as
// present, but reads only secretName.
func (l *lifecycle) addSharedSecrets(ctx context.Context, names ...string) error {
	var reported []report.Secret
	for _, name := range names {
		if _, err := l.node.Write(ctx, "kv/data/shared/"+name, map[string]any{"data": map[string]string{"password": "example"}}); err != nil {
			return err
		}
		reported = append(reported, report.Secret{Name: name, State: report.SecretPresent})
	}
	list, err := json.Marshal(names) // also valid in TOML
	if err != nil {
		return err
	}
	text, err := l.fleetFile(l.hosts)
	if err != nil {
		return err
	}
	text = bytes.ReplaceAll(text, []byte("\ntpm = "), fmt.Appendf(nil, "\nsecrets = %s\ntpm = ", list))
	if err := os.WriteFile(filepath.Join(l.dir, "fleet.toml"), text, 0o644); err != nil {
		return err
	}
	if err := l.runOmen(ctx, "apply", 0, "apply", "--yes"); err != nil {
		return err
	}
	// A host is healthy only if it was seen after the login settings were written.
	if err := wait.NextSecond(ctx); err != nil {
		return err
	}
	return l.forAllHosts(ctx, "reporting secrets", func(ctx context.Context, h *host) error {
		defer h.client.Close()
		h.hasSecrets = true
		h.report.Secrets = reported
		session, err := h.login(ctx, attacker.Login{})
		if err != nil {
			return err
		}
		return h.client.Report(ctx, session, &h.report)
	})
}

// auditSizes holds the kB that each recurring activity adds to the audit log, per host.
type auditSizes struct{ status, checkIn, renewal float64 }

// mbPerDay multiplies the size of each activity by its daily frequency.
func (s auditSizes) mbPerDay(checkInEvery time.Duration) float64 {
	kBPerHour := s.status/statusInterval.Hours() + s.checkIn/checkInEvery.Hours() + s.renewal/renewalInterval.Hours()
	return kBPerHour * 24 / 1000
}

func (l *lifecycle) measureAuditLog(ctx context.Context, timer *statusTimer) (sizes auditSizes, err error) {
	sample := l.hosts[:len(l.hosts)/sizeFactor]
	onSample := func(run func(*host, context.Context) error) func() error {
		return func() error {
			return forEach(ctx, sample, func(ctx context.Context, _ int, h *host) error { return run(h, ctx) })
		}
	}
	runTimer := func() error {
		_, err := timer.run(ctx)
		return err
	}
	if sizes.status, err = l.auditKBPerHost(len(l.hosts), runTimer); err != nil {
		return sizes, err
	}
	if sizes.checkIn, err = l.auditKBPerHost(len(sample), onSample((*host).checkIn)); err != nil {
		return sizes, err
	}
	sizes.renewal, err = l.auditKBPerHost(len(sample), onSample((*host).renew))
	return sizes, err
}

func (l *lifecycle) auditKBPerHost(hosts int, run func() error) (float64, error) {
	before, err := os.Stat(l.node.AuditFile())
	if err != nil {
		return 0, err
	}
	if err := run(); err != nil {
		return 0, err
	}
	after, err := os.Stat(l.node.AuditFile())
	if err != nil {
		return 0, err
	}
	return float64(after.Size()-before.Size()) / 1000 / float64(hosts), nil
}
