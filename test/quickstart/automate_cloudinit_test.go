// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// offlineCloudConfig stops cloud-init from changing the package mirrors, the network settings and
// the disks. It also skips locale setup, because the image has no locales.
const offlineCloudConfig = `datasource_list: [NoCloud]
network: {config: disabled}
apt: {preserve_sources_list: true}
growpart: {mode: "off"}
resize_rootfs: false
locale: false
`

// addressDropIn assigns the host's IP address before cloud-init runs.
const addressDropIn = `[Service]
ExecStartPre=ip link set host0 up
ExecStartPre=ip address replace %s/24 dev host0
`

// bootWithUserData boots a new host that gets userData through cloud-init's NoCloud data source. It
// waits until cloud-init has finished.
func (e *automationEnv) bootWithUserData(name, userData string) *debianHost {
	e.t.Helper()
	host := e.newHost(name)
	host.WriteFile("/etc/cloud/cloud.cfg.d/99-offline.cfg", offlineCloudConfig)
	host.WriteFile("/etc/systemd/system/cloud-init-local.service.d/address.conf", fmt.Sprintf(addressDropIn, hostAddress(name)))
	host.WriteFile("/var/lib/cloud/seed/nocloud/meta-data", "instance-id: "+name+"\nlocal-hostname: "+name+"\n")
	host.WriteFile("/var/lib/cloud/seed/nocloud/user-data", userData)
	must.OK(e.t, os.Remove(filepath.Join(host.RootDir(), "/etc/cloud/cloud-init.disabled")))
	must.OK(e.t, os.Remove(filepath.Join(host.RootDir(), "/etc/nginx/conf.d/site.conf")))

	must.OK(e.t, host.StartBoot())
	wait.ForSuccess(e.t, time.Minute, func(context.Context) error { return host.FindLeader() })
	host.runUntil("test -e /run/cloud-init/result.json", func(_ string, ok bool) bool { return ok })
	return host
}

func TestCloudInitExampleJoins(t *testing.T) {
	e := newAutomationEnv(t, virtualRootsFlag)
	const guide = "docs/hosts.md#add-hosts-with-cloud-init"
	const indent = "      "
	key := strings.ReplaceAll(e.bao.mustRun("cat omen.asc"), "\n", "\n"+indent)
	withKey := replacePlaceholder(t, e.readFile("dist/cloud-init/user-data.yaml"), indent+"PUBLIC_KEY", indent+key)
	userData := replacePlaceholder(t, withKey, "JOIN_HASH", e.joinHash)
	e.bao.WriteFile("/root/user-data.yaml", userData)
	e.follow(guide, []string{"1. Fill in the user data"})

	host := e.bootWithUserData("web3", userData)
	e.follow(guide, []string{"2. Boot the machine"}, host)
	e.approve(host, e.placeholders["CODE"])
	e.servedSerial(host)

	failed := e.bootWithUserData("web4", replacePlaceholder(t, withKey, "JOIN_HASH", strings.Repeat("0", 64)))
	failed.runAndMatch("1", "cloud-init status --wait", "^status: error")
	failed.runAndMatch("0", "cat /var/log/cloud-init-output.log", "^omen-agent: error: ")

	// A host whose TPM is enrolled in advance needs no approval.
	id := failed.runAndMatch("0", "omen-agent identity", `sha256-[0-9a-f]{64}`)
	e.bao.mustRun(fmt.Sprintf(`printf '[host.web4]\ntpm = %q\nnginx = "web4.example.test"\n' >>fleet.toml`, id))
	e.bao.mustRun("omen apply --no-ssh --yes")
	failed.mustRun("omen-agent join --no-wait https://bao.example.test:8200 " + e.joinHash + " nginx")
	e.servedSerial(failed)
}
