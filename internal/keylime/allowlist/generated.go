// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"path"
	"slices"
	"strings"
)

// This file covers what tools run without having it in their package. test/cmd/packagesweep finds such tools.

// BootAggregate is the name of the first entry of a log, which differs between hosts and kernels.
const BootAggregate = "boot_aggregate"

// BootAggregateExclusion excludes [BootAggregate]. Every policy that Omen creates has it.
const BootAggregateExclusion = BootAggregate + "$"

// toolExcludes maps each tool that generates programs with an unpredictable name or content to their exclusions.
// Only root can write to these directories. The files in dist/ima make mkinitramfs and dracut use them.
var toolExcludes = map[string][]string{
	"/usr/sbin/dpkg-preconfigure": {`/var/cache/debconf/tmp\.ci/[^/]+\.config\.\w{6}$`},
	"/usr/sbin/mkinitramfs":       {`/var/cache/mkinitramfs_\w{6}/scripts/[^/]+/[^/]+$`},
	"/usr/bin/dracut":             {`/var/cache/dracut\.\w+/initramfs/`},
	"/usr/bin/setupcon":           {`/etc/console-setup/cached_setup_(?:font|keyboard|terminal)\.sh$`},
	"/usr/bin/cloud-init":         {`/var/lib/cloud/instances/[^/]+/scripts/runcmd$`},
	"/usr/sbin/postfix":           {`/var/spool/postfix/(?:usr/)?lib/(?:[^/]+/)?lib[^/]+\.so[.0-9]*$`},
	"/usr/sbin/dkms":              {`/var/lib/dkms/`, `/usr/lib/modules/[^/]+/updates/dkms/[^/]+\.ko(?:\.\w+)?$`},
	"/usr/bin/dockerd":            {dockerProbe},
	"/usr/sbin/dockerd":           {dockerProbe},
	// The hook is from whichever version has created the repository, and git's samples are never updated either.
	"/usr/bin/etckeeper": {`/etc/\.git/hooks/(?:pre-commit|[a-z-]+\.sample)$`, `/etc/\.etckeeper$`},
}

// dockerProbe matches the programs with which Docker's daemon tests which architectures the host can run.
const dockerProbe = `/var/lib/docker/tmp/qemu-check\d+/check$`

// ToolExcludes returns the sorted exclusions for the tools in the list.
func (l List) ToolExcludes() (patterns []string) {
	for e := range l {
		patterns = append(patterns, toolExcludes[e.Path]...)
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// emptyMemory has the digests of files of only zeros, in the sizes of a page and of Erlang's further memory.
var emptyMemory = []string{
	"ad7facb2586fc6e966c004d7d1d16b024f5805ff7cb47c7a85dabd8b48892ca7", // 4 KiB
	"4fe7b59af6de3b665b67788cc2f99892ab827efae3a467342b3bb4e3bc8e5bfe", // 16 KiB
	"de2f256064a0af797747c2b97505dc0b9f3df0de4f489eac731c23ae9ca9cc31", // 64 KiB
	"2daeb1f36095b44b318410b3f4e8b5d989dcc7bb023d1426c492dab0a3053e74", // 8 MiB
	"080acf35a507ac9849cfcba47dc2ad83e01b75663a516279c8b9d243b719643e", // 16 MiB
	"83ee47245398adee79bd9c0a8bc57b821e92aba10f5f9ade8a5d1fae4d8c4302", // 32 MiB
	"3b6a07d0d404fab4e23b6d34bc6696a6a312dd92821332385e5af7c01c421351", // 64 MiB
}

// emptyMemoryName returns the name of the memory file that a program maps as executable before it writes code to
// it, or "". IMA measures the file only then. libffi needs one in a unit with MemoryDenyWriteExecute.
func emptyMemoryName(program string) string {
	switch base := path.Base(program); {
	case base == "beam.smp": // Erlang
		return "memfd:vmem"
	case strings.HasPrefix(base, "libffi.so."):
		return "memfd:libffi"
	}
	return ""
}

// WithEmptyMemory also allows the empty memory files that the list's programs map as executable. It returns l
// itself if there are none.
func (l List) WithEmptyMemory() List {
	memory := List{}
	for e := range l {
		name := emptyMemoryName(e.Path)
		if name == "" {
			continue
		}
		for _, digest := range emptyMemory {
			memory[Entry{Path: name, Digest: digest}] = true
		}
	}
	return l.with(memory)
}

// cloneNames maps each container runtime to the names of the read-only copy that it makes of itself, and then runs.
// runc 1.2 and later use an overlay that is mounted nowhere, so IMA logs no directory.
var cloneNames = map[string][]string{
	"crun": {"memfd:crun_cloned:/proc/self/exe"},
	"runc": {"memfd:runc_cloned:/proc/self/exe", "runc"},
}

// WithClones also allows the list's container runtimes under the names of their copies. It returns l itself if
// there are none.
func (l List) WithClones() List {
	clones := List{}
	for e := range l {
		for _, name := range cloneNames[path.Base(e.Path)] {
			clones[Entry{Path: name, Digest: e.Digest}] = true
		}
	}
	return l.with(clones)
}

// with is like [List.Union], but saves the copy if other is empty.
func (l List) with(other List) List {
	if len(other) == 0 {
		return l
	}
	return l.Union(other)
}
