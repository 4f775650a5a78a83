// SPDX-License-Identifier: Apache-2.0

package fleet

// A small file can describe a large fleet, because each host inherits the defaults, its group and its
// profiles. These limits bound the memory and time for any file.
const (
	maxHosts         = 50_000
	maxKeysInTable   = 1000     // of a host, a group or the defaults
	maxInheritedSize = 32 << 20 // bytes that all hosts together inherit
	maxErrors        = 1000     // after which the parser stops
)

// hasGivenUp reports whether the file is so wrong or so large that the parser skips the rest of it.
func (p *parser) hasGivenUp() bool {
	return len(p.ErrorList) >= maxErrors || p.inheritedSize > maxInheritedSize
}

// reportGivingUp adds the reason why the parser has skipped a part of the file, if it has.
func (p *parser) reportGivingUp() {
	switch {
	case p.inheritedSize > maxInheritedSize:
		p.Add(0, "split the fleet into several files", "the hosts inherit more than %d MiB in all from the defaults, groups and profiles", maxInheritedSize>>20)
	case p.hasGivenUp():
		p.Add(0, "", "too many errors, so a part of the file was not checked")
	}
}

// size returns about the number of bytes that the value takes in a file, without comments and spaces.
func (v value) size() int {
	var decoded any
	_ = v.meta.PrimitiveDecode(v.raw, &decoded) // any value fits
	return sizeOf(decoded)
}

func sizeOf(decoded any) int {
	size := len(`"",`)
	switch decoded := decoded.(type) {
	case string:
		size += len(decoded)
	case []any:
		for _, item := range decoded {
			size += sizeOf(item)
		}
	case map[string]any:
		for key, item := range decoded {
			size += len(key) + sizeOf(item)
		}
	}
	return size
}

func sizeOfTable[K comparable](table map[K]value) (size int) {
	for _, v := range table {
		size += v.size()
	}
	return size
}
