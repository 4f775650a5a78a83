// SPDX-License-Identifier: Apache-2.0

package allowlist

import "slices"

// BootAggregate is the name of the first entry of a log, which differs between hosts and kernels.
const BootAggregate = "boot_aggregate"

// BootAggregateExclusion excludes [BootAggregate]. Every policy that Omen creates has it.
const BootAggregateExclusion = BootAggregate + "$"

// toolExcludes maps each tool that generates or copies programs to their exclusions. Only root can write
// to these directories. The files in dist/ima make mkinitramfs and dracut use them.
var toolExcludes = map[string][]string{
	"/usr/sbin/dpkg-preconfigure": {`/var/cache/debconf/tmp\.ci/[^/]+\.config\.\w{6}$`},
	"/usr/sbin/mkinitramfs":       {`/var/cache/mkinitramfs_\w{6}/scripts/[^/]+/[^/]+$`},
	"/usr/bin/dracut":             {`/var/cache/dracut\.\w+/initramfs/`},
	"/usr/bin/setupcon":           {`/etc/console-setup/cached_setup_(?:font|keyboard|terminal)\.sh$`},
	"/usr/bin/cloud-init":         {`/var/lib/cloud/instances/[^/]+/scripts/runcmd$`},
	"/usr/sbin/postfix":           {`/var/spool/postfix/(?:usr/)?lib/(?:[^/]+/)?lib[^/]+\.so[.0-9]*$`},
	"/usr/sbin/dkms":              {`/var/lib/dkms/`, `/usr/lib/modules/[^/]+/updates/dkms/[^/]+\.ko(?:\.\w+)?$`},
}

// ToolExcludes returns the sorted exclusions for the tools in the list.
func (l List) ToolExcludes() (patterns []string) {
	for e := range l {
		patterns = append(patterns, toolExcludes[e.Path]...)
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}
