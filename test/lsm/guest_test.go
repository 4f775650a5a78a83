// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package lsm

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// moduleKernelArgs are what confines, with what the kernel is told for it.
var moduleKernelArgs = map[string]string{
	"selinux":  "security=selinux selinux=1 enforcing=1",
	"apparmor": "security=apparmor apparmor=1",
}

// guestTimeout is how long a guest may take, emulated and beside other tests.
const guestTimeout = 8 * time.Minute

// A guest is one computer, for one job: its disk is as it was when it has ended.
type guest struct{ module, image, dir string }

// run boots the guest, runs this binary in it and returns what it says and its exit code.
func (g guest) run(ctx context.Context) (output string, err error) {
	if err := g.writeJob(); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, guestTimeout)
	defer cancel()
	if output, err = g.boot(ctx); err != nil || !exitCodePattern.MatchString(output) {
		console, _ := os.ReadFile(g.path("console")) // for a person
		err = fmt.Errorf("the guest did not come to its end: %w\n%s", errors.Join(err, ctx.Err()), console[max(0, len(console)-5000):])
	}
	return output, err
}

func (g guest) path(name string) string { return filepath.Join(g.dir, name) }

// boot emulates the computer: what serves for /dev/kvm may hang.
func (g guest) boot(ctx context.Context) (string, error) {
	qemu := exec.CommandContext(ctx, "qemu-system-x86_64", "-accel", "tcg", "-cpu", "max", "-machine", "q35", "-m", "1024",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-serial", "file:"+g.path("console"), "-serial", "file:"+g.path("said"),
		"-drive", "if=none,id=disk,format=raw,snapshot=on,file="+filepath.Join(g.image, "disk"), "-device", "nvme,drive=disk,serial=omen",
		"-drive", "if=none,id=job,format=raw,readonly=on,file="+g.path("job"), "-device", "virtio-blk-pci,drive=job",
		"-kernel", filepath.Join(g.image, "kernel"),
		"-append", "root=/dev/nvme0n1 rw console=ttyS0 no_timer_check panic=-1 audit=1 "+moduleKernelArgs[g.module])
	output, qemuErr := qemu.CombinedOutput()
	if qemuErr != nil {
		qemuErr = fmt.Errorf("%w: %s: run test/setup/confined-disk.sh", qemuErr, output)
	}
	testOutput, err := os.ReadFile(g.path("said"))
	return strings.ReplaceAll(string(testOutput), "\r", ""), errors.Join(qemuErr, err)
}

// writeJob writes the second disk: this binary, and how it is called.
func (g guest) writeJob() error {
	args := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(arg string) bool {
		// These name files of this machine.
		return strings.HasPrefix(arg, "-test.testlogfile=") || strings.HasPrefix(arg, "-test.outputdir=")
	})
	for i, arg := range args {
		args[i] = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
	}
	script := fmt.Sprintf("#!/bin/sh\n%s=%s exec ./test %s\n", moduleEnv, g.module, strings.Join(args, " "))
	self, err := os.Executable()
	if err != nil {
		return err
	}
	program, err := os.ReadFile(self)
	if err != nil {
		return err
	}
	disk, err := os.Create(g.path("job"))
	if err != nil {
		return err
	}
	return errors.Join(writeTarDisk(disk, map[string][]byte{"job": []byte(script), "test": program}), disk.Close())
}

// writeTarDisk writes programs into an archive as long as a disk may be.
func writeTarDisk(disk io.Writer, programs map[string][]byte) error {
	archive := tar.NewWriter(disk)
	for name, content := range programs {
		err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(content))})
		if err == nil {
			_, err = archive.Write(content)
		}
		if err != nil {
			return err
		}
	}
	if err := archive.Close(); err != nil {
		return err
	}
	_, err := disk.Write(make([]byte, 1<<20)) // QEMU cuts what is no whole sector
	return err
}

var exitCodePattern = regexp.MustCompile(`(?m)^exit code (\d+)$`)

// testsPassed reports that the tests inside did.
func testsPassed(output string) bool {
	code := exitCodePattern.FindStringSubmatch(output)
	return code != nil && code[1] == "0"
}
