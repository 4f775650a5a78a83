// SPDX-License-Identifier: Apache-2.0

// Package lists treats short slices as sets that keep their order. No function modifies its arguments.
package lists

import "slices"

// Union returns list followed by the items that it does not contain yet. It does not modify list.
func Union[T comparable](list []T, items ...T) []T {
	list = slices.Clip(list)
	for _, item := range items {
		if !slices.Contains(list, item) {
			list = append(list, item)
		}
	}
	return list
}

// Subtract returns a copy of list without the given items.
func Subtract[T comparable](list []T, items ...T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(item T) bool { return slices.Contains(items, item) })
}

// SameSet reports whether a and b contain the same items, ignoring order and duplicates.
func SameSet[T comparable](a, b []T) bool { return len(Subtract(a, b...))+len(Subtract(b, a...)) == 0 }

// Filter returns a copy of list with only the items for which keep returns true.
func Filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(item T) bool { return !keep(item) })
}
