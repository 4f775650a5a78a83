// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

const shippedIMAPolicy = "/usr/share/omen-agent/ima/ima-policy"

// imaInitScript runs a command as the VM's first process, and then starts systemd.
const imaInitScript = `#!/bin/sh
%s
exec /lib/systemd/systemd --unit=result.service
`

// imaResultUnit runs late in the boot, and reports whether the kernel measures programs.
const imaResultUnit = `[Service]
StandardOutput=tty
ExecStart=/bin/sh -c '/bin/true; grep -q /bin/true /sys/kernel/security/ima/ascii_runtime_measurements && echo "result: measuring" || echo "result: booted"'
`

var imaResultPattern = regexp.MustCompile(`result: measuring|result: booted|Freezing execution`)

func TestDocumentedIMAPolicyNeverStopsBoot(t *testing.T) {
	// With this option, Debian's kernel demands a signed policy, as RHEL's does under Secure Boot.
	const strict = "ima_policy=secure_boot"
	install := documentedIMACommand(t)
	for _, tc := range []struct {
		name, kernelOption, command, want string
	}{
		{"ordinary kernel", "", install, "result: measuring"},
		{"strict kernel", strict, install, "result: booted"},
		{"strict kernel and the file that systemd loads", strict, "cp -r /usr/share/omen-agent/ima /etc", "Freezing execution"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			vm := startWithInit(t, fmt.Sprintf(imaInitScript, tc.command), tc.kernelOption)
			var got string
			wait.For(t, guestTimeout, "systemd to start or freeze", func() bool {
				must.OK(t, vm.fatalError())
				got = imaResultPattern.FindString(vm.tail("console"))
				return got != ""
			})
			if got != tc.want {
				t.Errorf("got %q, want %q:\n%s", got, tc.want, vm.tail("console"))
			}
		})
	}
}

// documentedIMACommand returns the command with which the manual installs the IMA policy.
func documentedIMACommand(t *testing.T) string {
	t.Helper()
	module := must.Get(testnet.FindTools())(t).Module
	guide := must.Get(os.ReadFile(filepath.Join(module, "docs/reference/runtime-policies.md")))(t)
	for _, block := range mdtest.ParseBlocks(string(guide)) {
		if block.Lang != "console" {
			continue
		}
		for _, exchange := range must.Get(mdtest.ParseExchanges(block.Text))(t) {
			if strings.Contains(exchange.Command, shippedIMAPolicy) {
				return exchange.Command
			}
		}
	}
	t.Fatalf("docs/reference/runtime-policies.md has no command that installs %s", shippedIMAPolicy)
	return ""
}

// startWithInit starts a VM that has Omen's IMA policy in /usr/share, and the unit that loads it.
// The script is the VM's first process.
func startWithInit(t *testing.T, script, kernelOption string) *virtualMachine {
	t.Helper()
	ctx := t.Context()
	module := must.Get(testnet.FindTools())(t).Module
	dir := t.TempDir()
	root := debian.Root(filepath.Join(dir, "root"))
	must.OK(t, root.Unpack(ctx, module, "debian-vm.tar"))
	policy := must.Get(os.ReadFile(filepath.Join(module, "dist/ima/ima-policy")))(t)
	must.OK(t, root.WriteFile(shippedIMAPolicy, string(policy)))
	unit := must.Get(os.ReadFile(filepath.Join(module, "dist/systemd/omen-ima-policy.service")))(t)
	must.OK(t, root.WriteFile("/etc/systemd/system/omen-ima-policy.service", string(unit)))
	must.OK(t, root.Chroot(ctx, "systemctl", "add-wants", "sysinit.target", "omen-ima-policy.service"))
	must.OK(t, root.WriteFile("/etc/systemd/system/result.service", imaResultUnit))
	must.OK(t, root.WriteFile("/init", script))
	must.OK(t, root.Chroot(ctx, "chmod", "0755", "/init"))

	tpm := tpmsim.DeviceState(t, 0)
	vm := must.Get(newVirtualMachine(ctx, dir, string(root), tpm, "restrict=on"))(t)
	vm.emulated = true // /dev/kvm can exist without working
	t.Cleanup(func() { must.OK(t, vm.powerOff()) })
	must.OK(t, vm.startTPM(ctx))
	must.OK(t, vm.startQEMU(ctx, []string{"init=/init", kernelOption}))
	return vm
}
