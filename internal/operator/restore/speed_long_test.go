// SPDX-License-Identifier: Apache-2.0

//go:build long

package restore

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// fill gives the site as much data as a fleet has: for each host, 30 kB in 15 entries of OpenBao, and 8 kB in
// each of Keylime's databases. The verifier also has a runtime policy of 2 MB.
func (s *site) fill(hosts int) {
	value := make([]byte, 1500)
	rand.Read(value)
	openbao.ParallelMap(make([]struct{}, 15*hosts), func(struct{}) bool {
		s.bao.Apply(openbao.Write("kv/"+rand.Text(), openbao.Fields{"value": value}))
		return true
	})
	must.OK(s.t, s.bao.Err())
	rows := fmt.Sprintf("CREATE TABLE agents AS SELECT hex(randomblob(4000)) FROM generate_series(1, %d);", hosts)
	s.sql(verifierFile, rows+"CREATE TABLE allowlists AS SELECT hex(randomblob(1000000))")
	s.sql("/var/lib/keylime/reg_data.sqlite", rows)
}

// runBaseline runs OpenBao's own snapshot command, and copies both databases.
func (s *site) runBaseline(t *testing.T, verb, dir string) {
	endpoint := must.Get((&Restore{Machine: s.Machine}).findEndpoint())(t)
	command := exec.Command(must.Get(baotest.FindBao())(t), "operator", "raft", "snapshot", verb, dir+"/openbao.snap")
	command.Env = []string{"BAO_ADDR=https://127.0.0.1:" + endpoint.Port, "BAO_TLS_SERVER_NAME=" + serverName, "BAO_CACERT=" + endpoint.CAFile, "BAO_TOKEN=" + s.rootToken}
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	must.Get(backup.RunProgram(t.Context(), "cp", s.Path(verifierFile), s.Path("/var/lib/keylime/reg_data.sqlite"), dir))(t)
}

func timed(work func()) time.Duration {
	start := time.Now()
	work()
	return time.Since(start)
}

// timeRestore returns the time of a restore's work on the backup's data. It leaves out the starts of OpenBao.
func (s *site) timeRestore(t *testing.T, archive string) (total time.Duration) {
	m := newMachine(t, "bao")
	var r *Restore
	total += timed(func() { r = m.newRestore(archive, s.asRoot()) })
	must.OK(t, os.MkdirAll(m.Path(stateDir), 0o711))
	server := must.Get(r.newStagingServer())(t)
	defer server.stop()
	empty := must.Get(server.startEmpty(t.Context()))(t)
	total += timed(func() {
		must.OK(t, r.loadSnapshot(t.Context(), server, empty))
		must.OK(t, r.decrypt(s.bao))
		r.progress = &progress{Version: progressVersion, Manifest: r.Backup.Manifest}
		must.OK(t, r.progress.save(r.Machine))
		must.OK(t, r.placeMachineFiles(t.Context()))
		must.OK(t, PlaceKeylime(t.Context(), r.Machine))
	})
	return total
}

// TestSpeed compares a backup and a restore with OpenBao's own command plus a plain copy of the databases. That
// command returns before OpenBao has loaded the snapshot, so its time includes the wait for the restored data.
func TestSpeed(t *testing.T) {
	const pairs, limit = 5, 2.0
	for _, hosts := range []int{100, 1000} {
		t.Run(fmt.Sprint(hosts), func(t *testing.T) {
			s := newSite(t)
			s.addKeylime()
			s.fill(hosts)
			must.Get(s.SetUp(s.bao))(t)
			ratios := map[string][]float64{}
			record := func(name string, omen, baseline time.Duration) {
				t.Logf("%s: %v against %v", name, omen, baseline)
				ratios[name] = append(ratios[name], omen.Seconds()/baseline.Seconds())
			}
			for range pairs {
				dir := t.TempDir()
				job := s.job(s.machine, dir)
				var result backup.Result
				record("backup", timed(func() { result = must.Get(job.Run(t.Context()))(t) }), timed(func() { s.runBaseline(t, "save", dir) }))
				s.bao.Apply(openbao.Write("kv/later", openbao.Fields{"value": "later"}))
				record("restore", s.timeRestore(t, result.Files[0]), timed(func() {
					s.runBaseline(t, "restore", dir)
					must.OK(t, await(s.bao, "restore", func(bao *openbao.Client) bool { return bao.Read("kv/later") == nil && bao.Err() == nil }))
				}))
				must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))
			}
			for name, values := range ratios {
				median := slices.Sorted(slices.Values(values))[pairs/2]
				t.Logf("%s of %d hosts: the median ratio is %.2f", name, hosts, median)
				if median > limit {
					t.Errorf("%s takes %.2f times as long as OpenBao's command, want at most %.0f", name, median, limit)
				}
			}
		})
	}
}
