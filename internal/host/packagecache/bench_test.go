// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/safefs"
)

// "make bench" runs these benchmarks. Their size is b.N, as in -benchtime=100x.

// BenchmarkFleetUpdate counts the downloads while b.N hosts install the same ten packages.
func BenchmarkFleetUpdate(b *testing.B) {
	f := newTenant(b)
	f.fetcher.Log = slog.New(slog.DiscardHandler)
	var update []Want
	for i := range 10 {
		update = append(update, publishIn(b, f.repo, fmt.Sprint("package", i), "").incoming())
	}
	for _, summary := range []string{"pending ", "resolved "} {
		for i := range b.N {
			f.expect(strings.TrimSpace(strings.Repeat(summary, len(update))))(f.ask(fmt.Sprint("web", i), update...))
		}
		must.OK(b, f.fetcher.Run(b.Context()))
	}
	b.ReportMetric(float64(f.repo.Downloads())/float64(len(update)), "downloads_per_package")
}

// repackScript rebuilds the installed package $1 as the file $2, without its maintainer scripts.
const repackScript = `
mkdir -m 755 DEBIAN
printf 'Package: test\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n' >DEBIAN/control
dpkg-query --listfiles "$1" | grep ^/ | while read -r file; do [ -d "$file" ] || echo "$file"; done |
	tar --create --ignore-failed-read --no-recursion --files-from=- 2>/dev/null | tar --extract
dpkg-deb -Zxz -z1 --build . "$2"`

const baselineScript = `
for deb in "$1"/*.deb; do dpkg-deb --raw-extract "$deb" "${deb##*/}"; done
find . -type f -exec sha256sum {} + >/dev/null`

// BenchmarkDigests compares the CPU time to verify, read and store packages with that of dpkg-deb and sha256sum.
// It also measures the whole unit, including apt. The packages are up to b.N of this machine's libraries and
// standard packages.
func BenchmarkDigests(b *testing.B) {
	f := newTenant(b)
	f.fetcher.Log = slog.New(slog.DiscardHandler)
	listing := runScript(b, `dpkg-query --show --showformat='${binary:Package} ${db:Status-Status} ${Priority} ${Section}\n' |
		awk '$2 == "installed" && ($3 ~ /required|important|standard/ || $4 == "libs") { print $1 }'`)
	installed := strings.Fields(listing)
	count := min(b.N, len(installed))
	var wants []Want
	var files []packagelist.File
	for i := range count {
		want := named(fmt.Sprint("package", i))
		runScript(b, repackScript, installed[i*len(installed)/count], f.repo.Dir+"/"+want.Name+".deb")
		files = append(files, f.repo.AddFile(b, want.Package, want.Name+".deb"))
		wants = append(wants, want)
	}
	f.repo.Publish(b)

	baseline := cpuSeconds(b, func() { runScript(b, baselineScript, f.repo.Dir) })
	digests := cpuSeconds(b, func() {
		cache := must.Get(safefs.Open("/", b.TempDir()))(b)
		defer cache.Close()
		for _, file := range files {
			path := f.repo.Dir + "/" + file.Name + ".deb"
			must.OK(b, verify(path, file.SHA256))
			deb := must.Get(allowlist.ReadDeb(b.Context(), path, allowlist.MergedUsr))(b)
			must.OK(b, writeFile(cache, file.Name, record{programs: deb.Programs}.encode()))
		}
	})
	unit := cpuSeconds(b, func() {
		f.expect(strings.TrimSpace(strings.Repeat("resolved ", count)))(f.resolve("web", wants...))
	})
	b.ReportMetric(digests/baseline, "digest_cpu_over_dpkg_deb")
	b.ReportMetric(unit/baseline, "download_and_digest_cpu_over_dpkg_deb")
}

func cpuSeconds(b *testing.B, work func()) float64 {
	start := cpuTime(b)
	work()
	return (cpuTime(b) - start).Seconds()
}

// runScript runs a shell script in a new directory, and returns its output.
func runScript(b *testing.B, script string, args ...string) string {
	command := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...)
	command.Dir = b.TempDir()
	output, err := command.CombinedOutput()
	if err != nil {
		b.Fatalf("%v: %s", err, output)
	}
	return string(output)
}

// cpuTime returns the CPU time of this process and of the children that it has waited for.
func cpuTime(b *testing.B) (total time.Duration) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var usage syscall.Rusage
		must.OK(b, syscall.Getrusage(who, &usage))
		total += time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	return total
}
