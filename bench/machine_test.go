// SPDX-License-Identifier: Apache-2.0

package main

import (
	"runtime"
	"testing"
)

func TestDescribeCPU(t *testing.T) {
	for info, want := range map[string]string{
		"cpu family\t: 25\nmodel\t\t: 1\nmodel name\t: AMD EPYC\n": "AMD EPYC (family 25, model 1)",
		"cpu family\t: 26\nmodel\t\t: 2\nmodel name\t: AMD EPYC\n": "AMD EPYC (family 26, model 2)",
		"processor\t: 0\nCPU part\t: 0xd0c\n":                      runtime.GOARCH,
	} {
		if got := describeCPU(info); got != want {
			t.Errorf("describeCPU(%q) = %q, want %q", info, got, want)
		}
	}
}
