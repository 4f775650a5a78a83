// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"strings"

	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// fill gives the site as much data as a fleet has. Each host has 30 kB in 15 entries of OpenBao, 8 kB in each of
// Keylime's databases, and a runtime policy.
func (s *site) fill(hosts int) {
	value := make([]byte, 1500)
	rand.Read(value)
	openbao.ParallelMap(make([]struct{}, 15*hosts), func(struct{}) bool {
		s.bao.Apply(openbao.Write("kv/"+rand.Text(), openbao.Fields{"value": value}))
		return true
	})
	must.OK(s.t, s.bao.Err())
	rows := fmt.Sprintf("CREATE TABLE agents AS SELECT hex(randomblob(4000)) FROM generate_series(1, %d);", hosts)
	s.sql(verifierFile, rows+"CREATE TABLE allowlists (ima_policy TEXT)")
	s.addPolicies(hosts)
	s.sql("/var/lib/keylime/reg_data.sqlite", rows)
}

// addPolicies gives each host the policy of a Debian 13 server, which has 7,800 digests. Each host has one of
// three states of the base system, four kernels and 20 services, at random. The paths are this machine's.
func (s *site) addPolicies(hosts int) {
	const base, kernel, service, services = 3000, 4240, 560, 20
	output := must.Get(backup.RunProgram(s.t.Context(), "find", "/usr/lib", "/usr/share", "-type", "f"))(s.t)
	paths := strings.Split(output, "\n")
	if len(paths) < base+kernel+service*services {
		s.t.Fatalf("this machine has only %d files", len(paths))
	}
	for range hosts {
		list := allowlist.List{}
		add := func(first, count, version int) {
			for _, path := range paths[first : first+count] {
				must.OK(s.t, list.Add(fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, path, version))), path))
			}
		}
		add(0, base*2/3, 0)
		add(base*2/3, base/3, mathrand.N(3))
		add(base, kernel, mathrand.N(4))
		add(base+kernel+service*mathrand.N(services), service, 0)
		policy := must.Get(allowlist.HostPolicy(allowlist.Policy{}, list, allowlist.Origin{}).Encode())(s.t)
		s.write("/policy.json", string(policy), 0o600)
		s.sql(verifierFile, "PRAGMA synchronous = OFF; INSERT INTO allowlists VALUES (CAST(readfile('"+s.Path("/policy.json")+"') AS TEXT))")
	}
}

var databases = []string{verifierFile, "/var/lib/keylime/reg_data.sqlite"}

// saveBaseline does the least for a backup: a snapshot, a consistent copy of each database, and its compression.
func (s *site) saveBaseline(t testing.TB, dir string) {
	s.runBaseline(t, "save", dir)
	for i, database := range databases {
		path := fmt.Sprint(dir, "/", i)
		s.sql(database, "VACUUM INTO '"+path+"'")
		plain, compressed := must.Get(os.Open(path))(t), must.Get(os.Create(path+".zst"))(t)
		compressor := must.Get(backup.NewCompressor(compressed))(t)
		must.Get(io.Copy(compressor, plain))(t)
		must.OK(t, errors.Join(compressor.Close(), compressed.Close(), plain.Close()))
		must.OK(t, os.Remove(path))
	}
}

// loadBaseline does the least for a restore of what saveBaseline has saved.
func (s *site) loadBaseline(t testing.TB, dir string) {
	s.runBaseline(t, "restore", dir) // returns before OpenBao has loaded the snapshot
	for i := range databases {
		path := fmt.Sprint(dir, "/", i)
		compressed, plain := must.Get(os.Open(path+".zst"))(t), must.Get(os.Create(path))(t)
		decoder := must.Get(zstd.NewReader(compressed, zstd.WithDecoderLowmem(false)))(t)
		must.Get(io.Copy(plain, decoder))(t)
		decoder.Close()
		must.OK(t, plain.Sync())
		must.OK(t, errors.Join(plain.Close(), compressed.Close()))
	}
	must.OK(t, await(s.bao, "restore", func(bao *openbao.Client) bool { return bao.Read("kv/later") == nil && bao.Err() == nil }))
}

// runBaseline runs OpenBao's own snapshot command.
func (s *site) runBaseline(t testing.TB, verb, dir string) {
	endpoint := must.Get((&Restore{Machine: s.Machine}).findEndpoint())(t)
	command := exec.Command(must.Get(baotest.FindBao())(t), "operator", "raft", "snapshot", verb, dir+"/openbao.snap")
	command.Env = []string{"BAO_ADDR=https://127.0.0.1:" + endpoint.Port, "BAO_TLS_SERVER_NAME=" + serverName, "BAO_CACERT=" + endpoint.CAFile, "BAO_TOKEN=" + s.rootToken}
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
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
		must.OK(t, r.placeOnce(t.Context()))
		must.OK(t, PlaceKeylime(t.Context(), r.Machine))
	})
	must.OK(t, os.RemoveAll(m.Root))
	return total
}

// BenchmarkBackupAndRestore compares a backup and a restore with their baselines.
// "make bench" runs it with -benchtime=1x.
func BenchmarkBackupAndRestore(b *testing.B) {
	for _, hosts := range []int{100, 1000} {
		b.Run(fmt.Sprint(hosts), func(b *testing.B) {
			s := newSite(b)
			s.addKeylime()
			s.fill(hosts)
			must.Get(s.SetUp(s.bao))(b)
			b.ReportMetric(float64(must.Get(os.Stat(s.save(b, s.machine)[0]))(b).Size())/1e6, fmt.Sprintf("backup_%d_archive_mb", hosts))
			b.ReportMetric(float64(must.Get(os.Stat(s.Path(verifierFile)))(b).Size())/1e6, fmt.Sprintf("backup_%d_database_mb", hosts))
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
	saveTime := timed(func() { s.saveBaseline(t, dir) })

	s.bao.Apply(openbao.Write("kv/later", openbao.Fields{"value": "later"}))
	restoreTime := s.timeRestore(t, result.Files[0])
	loadTime := timed(func() { s.loadBaseline(t, dir) })
	must.OK(t, os.RemoveAll(dir))
	must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))
	return backupTime.Seconds() / saveTime.Seconds(), restoreTime.Seconds() / loadTime.Seconds()
}
