// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Package is a file of omen-agent's package.
type Package struct {
	File    string
	Version string // without the package's revision; "" if this machine cannot read that
	form    string // deb or rpm
	arch    string
	digest  string // SHA-256 of the omen-agent binary in it; "" if Version is ""

	first  sync.Mutex // is held while the first host is upgraded
	proven bool       // a host serves with it
}

// ReadPackages reads which machines each file is for. All must have one version.
func ReadPackages(ctx context.Context, files []string) (all []*Package, err error) {
	for _, file := range files {
		p := &Package{File: file}
		if err := p.read(ctx); err != nil {
			return nil, err
		}
		switch all = append(all, p); {
		case len(files) > 1 && p.Version == "":
			return nil, errhint.Errorf("install dpkg or rpm here, or give one package", "cannot read the version and architecture of %s", file)
		case p.Version != all[0].Version:
			return nil, errhint.Errorf("give one package of the same version for each architecture", "%s has the version %s, and %s has %s", all[0].File, all[0].Version, file, p.Version)
		}
	}
	return all, nil
}

// read tells Debian's packages from RPM's by their first bytes, and asks their tool for the rest.
func (p *Package) read(ctx context.Context) error {
	file, err := os.Open(p.File)
	if err != nil {
		return err
	}
	defer file.Close()
	begin := make([]byte, 8)
	_, err = file.ReadAt(begin, 0)
	if err != nil && !errors.Is(err, io.EOF) { // a shorter file is rejected below
		return err
	}
	var query *exec.Cmd
	switch {
	case string(begin) == "!<arch>\n":
		p.form, query = "deb", exec.CommandContext(ctx, "dpkg-deb", "--show", "--showformat=${Package} ${Version} ${Architecture}", "--", p.File)
	case string(begin[:4]) == "\xed\xab\xee\xdb":
		p.form, query = "rpm", exec.CommandContext(ctx, "rpm", "-qp", "--nosignature", "--qf", "%{NAME} %{VERSION}-%{RELEASE} %{ARCH}", "--", p.File)
	default:
		return errhint.Errorf("use the .deb or .rpm of omen-agent", "%s is not a package", p.File)
	}
	output, err := query.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return nil // the package can still be installed where omen-agent is missing
	}
	fields := strings.Fields(string(output))
	if err != nil || len(fields) != 3 {
		return errhint.Errorf("copy or build the package again", "%s is damaged: %s cannot read it", p.File, query.Args[0])
	}
	if fields[0] != "omen-agent" {
		return errhint.Errorf("use the .deb or .rpm of omen-agent", "%s is the package %s", p.File, fields[0])
	}
	p.Version, p.arch = fields[1], fields[2]
	if revision := strings.LastIndex(p.Version, "-"); revision >= 0 {
		p.Version = p.Version[:revision]
	}
	p.digest, err = p.agentDigest(ctx)
	if err != nil {
		return errhint.Errorf("copy or build the package again", "cannot read omen-agent from %s: %w", p.File, err)
	}
	return nil
}

// survey prints which packages a machine takes, and the checksum and version of its omen-agent.
const survey = `! command -v apt-get >/dev/null || echo "deb $(dpkg --print-architecture)"
! command -v rpm >/dev/null || echo "rpm $(uname -m)"
agent=$(command -v omen-agent) || exit 0
echo "sha256 $(sha256sum <"$agent")"
omen-agent version 2>/dev/null || echo omen-agent ` + brokenAgent

// brokenAgent stands for the version of an omen-agent that does not run.
const brokenAgent = "broken"

// installedAgent is the omen-agent in a machine's PATH. Its version is "" if there is none.
type installedAgent struct{ version, digest string }

// choose returns the package for a machine, and the omen-agent that the machine has.
func (o *Operator) choose(ctx context.Context, m *machine) (*Package, installedAgent, error) {
	output, err := m.script(ctx, nil, survey)
	if err != nil {
		return nil, installedAgent{}, err
	}
	rest, version, _ := strings.Cut(string(output), "omen-agent ")
	formats, checksum, _ := strings.Cut(rest, "sha256 ")
	digest, _, _ := strings.Cut(checksum, " ")
	agent := installedAgent{version: termsafe.Short(version, 64), digest: digest}
	kinds := strings.Split(strings.TrimSpace(formats), "\n")
	at := slices.IndexFunc(o.Packages, func(p *Package) bool { return p.arch == "" || slices.Contains(kinds, p.form+" "+p.arch) })
	if at < 0 {
		return nil, agent, errhint.Errorf("give --package once for each format and architecture", "%w of %s: %s", errNoPackage, m, termsafe.Short(strings.Join(kinds, ", "), 100))
	}
	return o.Packages[at], agent, nil
}

var errNoPackage = errors.New("no package has the format and architecture")

// setup installs the package from its standard input, even if the same version is installed. It
// waits for dpkg's lock, because a new machine spends minutes installing its updates.
const setup = `set -e
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
chmod 0755 "$folder"
cat >"$folder/omen-agent.$1"
case $1 in
deb) DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=900 --no-install-recommends --allow-downgrades --reinstall install "$folder/omen-agent.deb" ;;
rpm)
	dnf=install rpm="-U --oldpackage"
	if rpm --quiet -q "$(rpm -qp --nosignature "$folder/omen-agent.rpm")"; then dnf=reinstall rpm=--reinstall; fi
	if command -v dnf >/dev/null; then dnf -q -y $dnf "$folder/omen-agent.rpm"; else rpm $rpm "$folder/omen-agent.rpm"; fi ;;
esac >&2
`

// upgrade is setup, after which all must work that worked before.
const upgrade = `omen-agent verify </dev/null >/dev/null 2>&1 && served=yes || served=
systemctl is-active --quiet omen-agent.service 2>/dev/null && ran=yes || ran=
` + setup + `fails() { echo "omen-agent: error: $1" >&2; exit 1; }
omen-agent version >/dev/null || fails "the new omen-agent does not run"
seconds=0
while [ "$ran" ] && ! systemctl is-active --quiet omen-agent.service; do
	[ $((seconds += 1)) -le 60 ] || fails "omen-agent.service is not active a minute after the upgrade"
	sleep 1
done
[ -z "$served" ] || omen-agent verify >/dev/null`

func (p *Package) send(ctx context.Context, m *machine, script string) error {
	file, err := os.Open(p.File)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = m.script(ctx, file, script, p.form)
	return err
}

// install gives omen-agent to a machine that lacks it, or has one that is too old for its programs.
func (o *Operator) install(ctx context.Context, m *machine, why int, h *fleet.Host) error {
	switch {
	case len(o.Packages) > 0:
	case why == old:
		later := slices.DeleteFunc(h.Words(), program.KnownToV02)
		return errhint.Errorf("install a newer one with omen apply --package FILE", "omen-agent on %s is too old for %s", m, strings.Join(program.Summarize(later), ", "))
	default:
		return errhint.Errorf("install it with omen apply --package FILE", "omen-agent is not installed on %s", m)
	}
	p, _, err := o.choose(ctx, m)
	if err != nil {
		return err
	}
	return p.send(ctx, m, setup)
}

// ErrNoAgent means that a machine has no omen-agent to upgrade.
var ErrNoAgent = errors.New("omen-agent is not installed")

// Upgrade installs the package on a machine whose omen-agent is older, does not run, or is a
// different build of the same version. With exact, it also replaces a newer or unknown version.
// It returns the version that was replaced, or "" if the machine needs no upgrade.
//
// The first machine of each package is upgraded alone. No machine is upgraded after a failure.
func (o *Operator) Upgrade(ctx context.Context, h *fleet.Host, exact bool) (from string, err error) {
	m := o.machine(h)
	p, agent, err := o.choose(ctx, m)
	order, known := fleet.CompareVersions(agent.version, o.Packages[0].Version)
	byName := termsafe.Command("omen", "apply", h.Name, "--package", o.Packages[0].File)
	switch {
	case err != nil && !errors.Is(err, errNoPackage):
		return "", err
	case agent.version == "":
		return "", errhint.Errorf("if it was installed anew, bring it back with "+byName, "%s: %w", m, ErrNoAgent)
	case !exact && known && order > 0:
		return "", nil
	case err != nil:
		return "", err
	case known && order == 0 && agent.digest == p.digest:
		return "", nil
	case !exact && !known && agent.version != brokenAgent:
		return "", errhint.Errorf("to install the package anyway, name the host: "+byName,
			"not upgraded: cannot tell whether omen-agent on %s (version: %s) is older than %s", m, agent.version, p.Version)
	}
	done := p.awaitFirst()
	defer func() { done(err == nil) }()
	if failed := o.failed.Load(); failed != nil {
		return "", fmt.Errorf("not upgraded, since the upgrade of %s has failed", *failed)
	}
	if err := p.send(ctx, m, upgrade); err != nil {
		o.failed.CompareAndSwap(nil, &h.Name)
		back := "to go back, run " + termsafe.Command("omen", "apply", h.Name, "--package", "FILE") + " with the package of " + agent.version
		return "", errhint.Errorf(back, "upgrade to omen-agent %s: %s", p.Version, err.Error()) // it is no machine out of reach
	}
	if err := o.checkUpgraded(ctx, m, p); err != nil {
		o.failed.CompareAndSwap(nil, &h.Name)
		return "", err
	}
	return agent.version, nil
}

// checkUpgraded verifies that a machine now runs the package's version of omen-agent.
func (o *Operator) checkUpgraded(ctx context.Context, m *machine, p *Package) error {
	_, agent, err := o.choose(ctx, m)
	if err != nil {
		return err
	}
	order, known := fleet.CompareVersions(agent.version, p.Version)
	if known && order == 0 {
		return nil
	}
	return errhint.Errorf("remove the omen-agent that comes before /usr/bin in PATH, usually in /usr/local/bin",
		"the package of %s is installed, but the version of omen-agent on %s is %s", p.Version, m, agent.version)
}

// awaitFirst waits until a host serves with this package, or this one is the first to try.
func (p *Package) awaitFirst() (done func(serves bool)) {
	if p.first.Lock(); p.proven {
		p.first.Unlock()
		return func(bool) {}
	}
	return func(serves bool) {
		p.proven = serves
		p.first.Unlock()
	}
}
