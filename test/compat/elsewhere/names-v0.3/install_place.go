// SPDX-License-Identifier: Apache-2.0

package names

import (
	beneath "funlab.casa/omen/install/beneath"
	place "funlab.casa/omen/install/place"
	record "funlab.casa/omen/install/record"
)

func _() { x := place.Absent; var _ *place.State = &x }

var _ *error = &place.ErrNotAdoptable

func _() { x := place.Filled; var _ *place.State = &x }
func _() { x := place.Linked; var _ *place.State = &x }

var _ map[place.Place]bool
var _ = place.Place{}

func _(v *beneath.Dir) { x := place.Place{Dir: v}; v = *same(&v, &x.Dir) }
func _(v string)       { x := place.Place{Folder: v}; v = *same(&v, &x.Folder) }
func _(v string)       { x := place.Place{Target: v}; v = *same(&v, &x.Target) }

var _ func(place.Place, []beneath.File) error = place.Place.Finish
var _ func(place.Place) string = place.Place.FoundFolder
var _ func(place.Place, string, []beneath.File) (bool, error) = place.Place.Holds
var _ func(place.Place) (bool, error) = place.Place.Link
var _ func(place.Place, []beneath.File, *record.Folder) error = place.Place.Mend
var _ func(place.Place) string = place.Place.ParkedFolder
var _ func(place.Place) string = place.Place.ParkedLink
var _ func(place.Place, place.State, *record.Folder, []beneath.File) error = place.Place.PutBack
var _ func(place.Place, string) error = place.Place.RemoveIfLink
var _ func(place.Place) (place.State, error) = place.Place.State
var _ func(place.Place, []beneath.File) error = place.Place.TakeOver
var _ func(place.Place) string = place.Place.TidyHint
var _ func(place.Place, []beneath.File) bool = place.Place.Whole

func _(x *place.State) { _ = (*int)(x) }
