// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"funlab.casa/omen/bench/load"
)

// usage is the duration and the peak memory of a command.
type usage struct{ seconds, mib float64 }

// runOmen runs the omen binary, and checks its exit code. It adds the cost to l.usages[step].
func (l *lifecycle) runOmen(ctx context.Context, step string, wantCode int, args ...string) error {
	return l.runCommand(exec.CommandContext(ctx, l.options.Omen, args...), step, wantCode)
}

// runCommand is like runOmen for a prepared command. cmd.Env is added to the operator's environment.
func (l *lifecycle) runCommand(cmd *exec.Cmd, step string, wantCode int) error {
	var stdout, stderr bytes.Buffer
	args := cmd.Args[1:]
	cmd.Dir = l.dir
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	start := time.Now()
	err := load.AsOperator(l.node, l.cluster.CAFile, func() error {
		cmd.Env = append(os.Environ(), cmd.Env...)
		return cmd.Start()
	})
	if err != nil {
		return err
	}
	mib, err := waitAndSample(cmd)
	if code := cmd.ProcessState.ExitCode(); code != wantCode {
		return errors.Join(err, fmt.Errorf("omen %s exited with %d\n%.2000s\n%.2000s", strings.Join(args, " "), code, &stdout, &stderr))
	}
	seconds := time.Since(start).Seconds()
	l.options.Logf("fleet of %d: omen %s took %.1f s and %.0f MiB", len(l.hosts), strings.Join(args, " "), seconds, mib)
	l.usages[step] = usage{l.usages[step].seconds + seconds, max(l.usages[step].mib, mib)}
	return nil
}

// waitAndSample waits for a command, and returns its peak memory. The command's rusage is of no
// use, because it includes the memory that this process had when it started the command.
func waitAndSample(cmd *exec.Cmd) (mib float64, err error) {
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		if peak, err := statusMiB(cmd.Process.Pid, "VmHWM"); err == nil { // fails once the command has exited
			mib = peak
		}
		select {
		case err := <-done:
			return mib, err
		case <-ticker.C:
		}
	}
}

// statusMiB returns a memory field of /proc/PID/status.
func statusMiB(pid int, field string) (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(string(status), field+":")
	var kib float64
	_, err = fmt.Sscan(value, &kib)
	return kib / 1024, err
}
