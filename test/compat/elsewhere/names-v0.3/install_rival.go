// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	rival "funlab.casa/omen/install/rival"
)

var _ *error = &rival.ErrActive
var _ func([]rival.Rival) error = rival.Refusal
var _ = rival.Rival{}

func _(v string)   { x := rival.Rival{Name: v}; v = *same(&v, &x.Name) }
func _(v bool)     { x := rival.Rival{Active: v}; v = *same(&v, &x.Active) }
func _(v string)   { x := rival.Rival{Reason: v}; v = *same(&v, &x.Reason) }
func _(v string)   { x := rival.Rival{Disable: v}; v = *same(&v, &x.Disable) }
func _(v []string) { x := rival.Rival{Remarks: v}; v = *same(&v, &x.Remarks) }

var _ func(rival.Rival) string = rival.Rival.String
var _ = rival.Search{}

func _(v string)   { x := rival.Search{Root: v}; v = *same(&v, &x.Root) }
func _(v []string) { x := rival.Search{Folders: v}; v = *same(&v, &x.Folders) }
func _(v []string) { x := rival.Search{Mounts: v}; v = *same(&v, &x.Mounts) }
func _(v []string) { x := rival.Search{Readers: v}; v = *same(&v, &x.Readers) }
func _(v func(ctx context.Context, units []string) ([]string, error)) {
	x := rival.Search{Active: v}
	v = *same(&v, &x.Active)
}

var _ = rival.Search.Find
var _ func(rival.Search, context.Context) ([]string, error) = rival.Search.Ours
var _ = rival.Search.Tokens
var _ map[rival.Token]bool
var _ = rival.Token{}

func _(v string) { x := rival.Token{File: v}; v = *same(&v, &x.File) }
func _(v string) { x := rival.Token{Name: v}; v = *same(&v, &x.Name) }

var _ func(rival.Search, context.Context) ([]rival.Rival, error) = rival.Search.Find
var _ func(rival.Search, context.Context) ([]rival.Token, error) = rival.Search.Tokens
