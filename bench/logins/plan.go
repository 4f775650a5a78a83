// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/bench/load"
	file "funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/wait"
)

// MeasurePlan times "omen plan" for a fleet of count hosts that have all sent a report. For
// comparison, it also times reading the hosts' records and running "omen status".
func MeasurePlan(ctx context.Context, o Options, count int) (metrics map[string]float64, err error) {
	s, err := startServer(ctx, 1, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	// The environment must outlast the setup, because "omen status" connects to each node.
	err = load.AsOperator(s.leader, s.cluster.CAFile, func() (err error) {
		metrics, err = s.timePlans(ctx, o, count)
		return err
	})
	return metrics, err
}

func (s *server) timePlans(ctx context.Context, o Options, count int) (map[string]float64, error) {
	bao, job, err := s.setUpFleetWithReports(ctx, count)
	if err != nil {
		return nil, err
	}
	var planTimes, readTimes, statusTimes []float64
	for range 5 {
		start := time.Now()
		if _, diff := rollout.NewPlan(bao, job); len(diff.OutOfSyncHosts()) > 0 {
			bao.Failf("", "%d hosts are not as the file says", len(diff.OutOfSyncHosts()))
		}
		planTimes = append(planTimes, time.Since(start).Seconds())
		start = time.Now()
		openbao.ParallelMap(job.Fleet.Hosts, func(h *file.Host) bool {
			return bao.Read(bao.HostPath(h.Name)) != nil && bao.Read(pkiMount+"/roles/"+h.Name+".nginx") != nil
		})
		readTimes = append(readTimes, time.Since(start).Seconds())
		statusTimes = append(statusTimes, timeStatus(bao, job.Fleet))
	}
	o.Logf("%d hosts: a plan takes %.2f s, reading their records %.2f s, omen status %.2f s", count, load.Median(planTimes), load.Median(readTimes), load.Median(statusTimes))
	return map[string]float64{"plan_over_records": load.MedianRatio(planTimes, readTimes), "status_over_plan": load.MedianRatio(statusTimes, planTimes)}, bao.Err()
}

// timeStatus returns the duration of "omen status" in seconds. It allows no finding, not even a
// note, because the command skips its remaining checks after certain findings.
func timeStatus(bao *openbao.Client, fleet *file.Fleet) float64 {
	start := time.Now()
	state, err := snapshot.Read(bao, fleet)
	result := health.Assess(state, fleet)
	seconds := time.Since(start).Seconds()
	bao.Fail(err)
	if len(result.Findings) > 0 {
		bao.Failf("", "%d of %d hosts are healthy: %s", result.Healthy, len(fleet.Hosts), result.Findings[0].Message)
	}
	return seconds
}

// pkiMount is the path of the fleet's PKI mount.
const pkiMount = "pki_int"

// setUpFleetWithReports applies a fleet of count hosts. It issues one certificate for each host and
// stores the host's report of that certificate.
func (s *server) setUpFleetWithReports(ctx context.Context, count int) (bao *openbao.Client, job rollout.Rollout, err error) {
	bao, digest, err := s.initAsOperator(ctx)
	if err != nil {
		return nil, job, err
	}
	var fleetTOML strings.Builder
	fmt.Fprintf(&fleetTOML, "server = %q\n", s.leader.Address)
	for i := range count {
		_, key, err := ed25519.GenerateKey(nil) // these hosts never log in, so the file records their login keys
		if err != nil {
			return nil, job, err
		}
		fmt.Fprintf(&fleetTOML, "[host.web%d]\ntpm = \"sha256-%064x\"\nnginx = \"web%[1]d.example.test\"\n", i, i)
		fmt.Fprintf(&fleetTOML, "login_key = %q\n", loginkey.PublicOf(key))
	}
	job.OnResult = func(*rollout.Result) {}
	if job.Fleet, err = file.Parse("fleet.toml", []byte(fleetTOML.String())); err != nil {
		return nil, job, err
	}
	plan, _ := rollout.NewPlan(bao, job)
	bao.Fail(plan.Execute())
	// A host is healthy only if it was seen after the login settings were written.
	bao.Fail(wait.NextSecond(ctx))
	roots := planner.RootDigests(bao.Document(digest))
	openbao.ParallelMap(job.Fleet.Hosts, func(h *file.Host) bool {
		serial, _ := bao.Apply(openbao.Write(pkiMount+"/issue/"+h.Name+".nginx", openbao.Fields{"common_name": h.Programs[0].Names[0]}))["serial_number"].(string)
		hostReport := newReport(digest, serial)
		hostReport.Roots = roots
		// A real login would create this alias.
		bao.Apply(openbao.Write("identity/entity-alias", openbao.Fields{"name": h.TPM, "mount_accessor": bao.Accessor}))
		bao.Apply(openbao.Write(report.Path(bao.AuthPath, h.Name), openbao.Fields{"version": hostReport.Version, "join_document": digest, "certificates": hostReport.Certificates, "roots": hostReport.Roots}))
		return true
	})
	return bao, job, bao.Err()
}

// initAsOperator connects to OpenBao as the omen command does, and writes the configuration that
// "omen init" would write. It returns the client and the digest of the join document.
func (s *server) initAsOperator(ctx context.Context) (*openbao.Client, string, error) {
	ca, err := os.ReadFile(s.cluster.CAFile)
	if err != nil {
		return nil, "", err
	}
	bao := openbao.Open(ctx)
	if err := bao.Err(); err != nil {
		return nil, "", err
	}
	bao.Apply(openbao.Write(bao.AuthPath+"/role/"+role, openbao.Fields{"way_in": "allow-list", "ek_classes": "hardware", "pcrs": "0,2,4,7"}))
	audience, err := attest.Audience(s.leader.Address, "", bao.AuthPath)
	bao.Fail(err)
	bao.Apply(openbao.Write(bao.AuthPath+"/config", openbao.Fields{"builtin_roots": true, "audiences": audience}))
	bao.Apply(openbao.Write("sys/mounts/"+pkiMount, openbao.Fields{"type": "pki"}))
	// The client was opened before this mount existed, so it does not know about the mount.
	bao.PKIMounts = []string{pkiMount}
	anchor, _ := bao.Apply(openbao.Write(pkiMount+"/root/generate/internal", openbao.Fields{"common_name": "root", "key_type": "ec"}))["certificate"].(string)
	document, err := joindoc.Document{
		Addresses: []string{s.leader.Address}, AuthPath: bao.AuthPath, Role: role, ServerCA: string(ca), PKI: joindoc.Mount{Path: pkiMount, Root: anchor},
	}.Encode()
	bao.Fail(err)
	bao.Apply(openbao.Write(bao.AuthPath+"/join-document", openbao.Fields{"document": string(document)}))
	bao.Apply(openbao.Write(bao.AuthPath+"/fleet", openbao.Fields{"revision": bao.Read(bao.AuthPath + "/fleet")["revision"], "join_document": joindoc.Digest(document)}))
	return bao, joindoc.Digest(document), bao.Err()
}
