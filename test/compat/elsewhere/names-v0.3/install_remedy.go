// SPDX-License-Identifier: Apache-2.0

package names

import (
	remedy "funlab.casa/omen/install/remedy"
)

var _ map[remedy.Error]bool
var _ = remedy.Error{}

func _(v error)  { x := remedy.Error{Err: v}; v = *same(&v, &x.Err) }
func _(v string) { x := remedy.Error{Hint: v}; v = *same(&v, &x.Hint) }

var _ func(*remedy.Error) string = (*remedy.Error).Error
var _ func(*remedy.Error) error = (*remedy.Error).Unwrap
var _ func(string, string, ...any) error = remedy.Errorf
var _ func(error) string = remedy.Of
