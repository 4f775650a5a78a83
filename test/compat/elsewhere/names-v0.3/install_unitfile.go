// SPDX-License-Identifier: Apache-2.0

package names

import (
	unitfile "funlab.casa/omen/install/unitfile"
)

func _() { x := unitfile.Agent; var _ *string = &x }

var _ = map[bool]string{unitfile.Agent == "omen-agent.service": "as it was", false: "another value"}
var _ *[]string = &unitfile.Folders
var _ func(string) []unitfile.Setting = unitfile.Parse
var _ map[unitfile.Setting]bool
var _ = unitfile.Setting{}

func _(v string) { x := unitfile.Setting{Section: v}; v = *same(&v, &x.Section) }
func _(v string) { x := unitfile.Setting{Key: v}; v = *same(&v, &x.Key) }
func _(v string) { x := unitfile.Setting{Value: v}; v = *same(&v, &x.Value) }

var _ func(string) (string, string) = unitfile.Template

func _() { x := unitfile.TransientFolder; var _ *string = &x }

var _ = map[bool]string{unitfile.TransientFolder == "/run/systemd/transient": "as it was", false: "another value"}

func _() { x := unitfile.Unseal; var _ *string = &x }

var _ = map[bool]string{unitfile.Unseal == "omen-agent-unseal.service": "as it was", false: "another value"}
