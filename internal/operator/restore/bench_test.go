// SPDX-License-Identifier: Apache-2.0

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
func (s *site) runBaseline(t testing.TB, verb, dir string) {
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
func (s *site) timeRestore(t testing.TB, archive string) (total time.Duration) {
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

// BenchmarkBackupAndRestore compares a backup and a restore with OpenBao's own command plus a plain copy of the
// databases. "make bench" runs it with -benchtime=1x.
func BenchmarkBackupAndRestore(b *testing.B) {
	for _, hosts := range []int{100, 1000} {
		b.Run(fmt.Sprint(hosts), func(b *testing.B) {
			s := newSite(b)
			s.addKeylime()
			s.fill(hosts)
			must.Get(s.SetUp(s.bao))(b)
			const pairs = 5
			var backups, restores []float64
			for range pairs {
				backupRatio, restoreRatio := s.measurePair(b)
				backups = append(backups, backupRatio)
				restores = append(restores, restoreRatio)
			}
			slices.Sort(backups)
			slices.Sort(restores)
			b.ReportMetric(backups[pairs/2], fmt.Sprintf("backup_%d_over_snapshot", hosts))
			b.ReportMetric(restores[pairs/2], fmt.Sprintf("restore_%d_over_snapshot", hosts))
		})
	}
}

// measurePair returns the times of one backup and one restore, each divided by the time of its baseline.
func (s *site) measurePair(t testing.TB) (backupRatio, restoreRatio float64) {
	dir := t.TempDir()
	job := s.job(s.machine, dir)
	var result backup.Result
	backupTime := timed(func() { result = must.Get(job.Run(t.Context()))(t) })
	saveTime := timed(func() { s.runBaseline(t, "save", dir) })

	s.bao.Apply(openbao.Write("kv/later", openbao.Fields{"value": "later"}))
	restoreTime := s.timeRestore(t, result.Files[0])
	loadTime := timed(func() {
		s.runBaseline(t, "restore", dir) // returns before OpenBao has loaded the snapshot
		must.OK(t, await(s.bao, "restore", func(bao *openbao.Client) bool { return bao.Read("kv/later") == nil && bao.Err() == nil }))
	})
	must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))
	return backupTime.Seconds() / saveTime.Seconds(), restoreTime.Seconds() / loadTime.Seconds()
}
