// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"os"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/termsafe"
)

// KeylimeHost describes a host on which omen-setup is to unpack the Keylime agent's image.
type KeylimeHost struct {
	System, Machine string // the ID in os-release, and the output of "uname -m"
	Refusal         string // why the installer refuses the host; "" if it accepts the host

	IsOwn    bool   // whether the installer has begun to work on the host before
	HasImage bool   // whether the installer has finished
	Tag      string // "" unless [Client.RecordKeylimeTag] has followed the last installation

	HasData, IsEnabled, IsActive bool // of the Keylime agent
	IsPortInUse                  bool // the only sign of a Keylime agent in a container
}

// keylimeTagFile is inside the unpacked image, so that any later installation removes it.
const keylimeTagFile = "/opt/keylime-agent/omen-setup.tag"

// inspectKeylimeScript reads install.sh from its standard input.
const inspectKeylimeScript = `echo "check=$(sh -s -- --check 2>&1 | tr '\n' ' ')"
echo "system=$(. /etc/os-release && echo "$ID")"
echo "machine=$(uname -m)"
[ ! -e ` + keylimeTagFile + ` ] || echo "tag=$(head -n 1 ` + keylimeTagFile + `)"
[ ! -L /usr/local/bin/keylime_agent ] || echo own=yes
[ ! -e /var/lib/keylime/agent_data.json ] || echo data=yes
! systemctl is-enabled --quiet keylime_agent.service 2>/dev/null || echo enabled=yes
case $(systemctl is-active keylime_agent.service) in active | activating) echo active=yes ;; esac
[ -z "$(ss -Hltn 'sport = :9002')" ] || echo port=yes`

// InspectKeylimeHost changes nothing on the host. installer is the path of the Keylime agent's install.sh.
func (c *Client) InspectKeylimeHost(ctx context.Context, h *fleet.Host, installer string) (KeylimeHost, error) {
	output, err := c.runWithFile(ctx, h, installer, inspectKeylimeScript)
	if err != nil {
		return KeylimeHost{}, err
	}
	facts := map[string]string{}
	for line := range strings.Lines(string(output)) {
		name, value, _ := strings.Cut(line, "=")
		facts[name] = termsafe.ShortLine(strings.TrimSpace(value), maxMessageBytes)
	}
	host := KeylimeHost{
		System: facts["system"], Machine: facts["machine"], Tag: facts["tag"],
		IsOwn: facts["own"] != "", HasImage: facts["check"] == "installed",
		HasData: facts["data"] != "", IsEnabled: facts["enabled"] != "", IsActive: facts["active"] != "", IsPortInUse: facts["port"] != "",
	}
	if !host.HasImage && facts["check"] != "new" {
		host.Refusal = "the installer refuses the host: " + strings.TrimPrefix(facts["check"], "install.sh: ")
	}
	return host, nil
}

// installKeylimeScript reads an archive with the installer's directory and the image. It installs tpm-udev only
// on a new host, because the runtime policy of another host may lack the package's scripts. The default settings
// of an image that has never worked go with that image.
const installKeylimeScript = `set -e
dir=$(mktemp -d /var/tmp/omen-setup.XXXXXX)
trap 'rm -r "$dir"' EXIT
trap 'exit 1' HUP INT PIPE TERM
tar -C "$dir" -x
if [ ! -L /usr/local/bin/keylime_agent ] && [ "$(dpkg-query --show --showformat='${db:Status-Status}' tpm-udev 2>/dev/null)" != installed ]; then
	apt-get -qq update >&2
	DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=900 install tpm-udev >&2
fi
if [ "$1" = unused ] && cmp -s /opt/keylime-agent/etc/keylime/agent.conf /etc/keylime/agent.conf; then
	rm /etc/keylime/agent.conf
fi
sh "$dir/agent/install.sh" "$dir/image.tar"`

// InstallKeylimeAgent unpacks the image in archive, and restarts the Keylime agent if that is running. If isUnused
// is set, it also replaces an agent.conf that equals the earlier image's.
func (c *Client) InstallKeylimeAgent(ctx context.Context, h *fleet.Host, archive string, isUnused bool) error {
	state := "used"
	if isUnused {
		state = "unused"
	}
	_, err := c.runWithFile(ctx, h, archive, installKeylimeScript, state)
	return err
}

// RecordKeylimeTag sets [KeylimeHost.Tag].
func (c *Client) RecordKeylimeTag(ctx context.Context, h *fleet.Host, tag string) error {
	_, err := c.runnerFor(h).runScript(ctx, nil, `sync -f /opt/keylime-agent && printf '%s\n' "$1" >`+keylimeTagFile, tag)
	return err
}

func (c *Client) runWithFile(ctx context.Context, h *fleet.Host, path, script string, args ...string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return c.runnerFor(h).runScript(ctx, file, script, args...)
}
