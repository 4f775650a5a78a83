// SPDX-License-Identifier: Apache-2.0

package names

import (
	everyfile "funlab.casa/omen/install/everyfile"
)

var _ func(string, string) (everyfile.Reader, bool) = everyfile.Of
var _ map[everyfile.Reader]bool
var _ = everyfile.Reader{}

func _(v string) { x := everyfile.Reader{Name: v}; v = *same(&v, &x.Name) }
func _(v bool)   { x := everyfile.Reader{Pair: v}; v = *same(&v, &x.Pair) }
