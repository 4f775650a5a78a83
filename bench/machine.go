// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/baotest"
)

// describeRun returns one line with the date, the hardware and the software versions of this run.
// The version of a development build names its commit.
func describeRun(ctx context.Context, omenVersion, dir string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s, Omen %s, %d cores of %s, Linux %s, %s", time.Now().UTC().Format(time.DateOnly),
		omenVersion, runtime.NumCPU(), cpuModel(), kernelRelease(), runtime.Version())
	if bao, err := baotest.FindBao(); err == nil {
		if version, err := exec.CommandContext(ctx, bao, "version").Output(); err == nil {
			fmt.Fprintf(&b, ", %s", strings.Join(strings.Fields(string(version))[:2], " "))
		}
	}
	if latency, err := measureSyncLatency(dir); err == nil {
		fmt.Fprintf(&b, ", a disk that syncs 4 KiB in %.2f ms (median)", latency.Seconds()*1000)
	}
	return b.String()
}

func cpuModel() string {
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return runtime.GOARCH
	}
	return describeCPU(string(info))
}

// describeCPU names the processor in the text of /proc/cpuinfo. It adds the family and the model,
// because hypervisors give several generations one name.
func describeCPU(info string) string {
	fields := map[string]string{}
	for line := range strings.Lines(info) {
		key, value, _ := strings.Cut(line, ":")
		fields[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	if fields["model name"] == "" {
		return runtime.GOARCH
	}
	return fmt.Sprintf("%s (family %s, model %s)", fields["model name"], fields["cpu family"], fields["model"])
}

func kernelRelease() string {
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return "unknown"
	}
	return unix.ByteSliceToString(name.Release[:])
}

// measureSyncLatency returns the median time to fdatasync one 4 KiB page in dir. The cost of a
// service token depends on this latency, while the cost of a batch token does not.
func measureSyncLatency(dir string) (time.Duration, error) {
	tmpDir, err := os.MkdirTemp(dir, "omen-bench-")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(tmpDir) }()
	file, err := os.Create(filepath.Join(tmpDir, "page"))
	if err != nil {
		return 0, err
	}
	defer func() { _ = file.Close() }()
	page := make([]byte, 4096)
	times := make([]time.Duration, 101)
	for i := range times {
		if _, err := file.WriteAt(page, int64(i%32)*4096); err != nil {
			return 0, err
		}
		start := time.Now()
		if err := unix.Fdatasync(int(file.Fd())); err != nil {
			return 0, err
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}
