// SPDX-License-Identifier: Apache-2.0

package config

import (
	"cmp"
	"maps"
	"slices"
)

// FileNames maps each key of [certificate.files] that names a file to the name in effect, which is "" if
// the certificate has no such file.
func (c *Certificate) FileNames() map[string]string {
	return map[string]string{
		"certificate":   cmp.Or(c.Files.Certificate, c.Name+".crt"),
		"key":           cmp.Or(c.Files.Key, c.Name+".key"),
		"ca":            cmp.Or(c.Files.CA, "ca.crt"),
		"combined":      c.Files.Combined,
		"leaf":          c.Files.Leaf,
		"intermediates": c.Files.Intermediates,
		"pkcs12":        c.Files.PKCS12,
	}
}

// DroppedFiles returns the names of the files that c has and next lacks, keyed as in [Certificate.FileNames].
func (c *Certificate) DroppedFiles(next *Certificate) map[string]string {
	plain := Certificate{Name: next.Name} // the default files are written even if a key names a copy
	kept := slices.Collect(maps.Values(plain.FileNames()))
	kept = slices.AppendSeq(kept, maps.Values(next.FileNames()))
	dropped := c.FileNames()
	maps.DeleteFunc(dropped, func(_, name string) bool { return name == "" || slices.Contains(kept, name) })
	return dropped
}
