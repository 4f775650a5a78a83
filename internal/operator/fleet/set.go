// SPDX-License-Identifier: Apache-2.0

package fleet

import "slices"

// Union returns a list followed by those of the items that it lacks.
func Union[T comparable](list []T, items ...T) []T {
	list = slices.Clip(list)
	for _, item := range items {
		if !slices.Contains(list, item) {
			list = append(list, item)
		}
	}
	return list
}

// Minus returns a copy of a list without these items.
func Minus[T comparable](list []T, items ...T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(item T) bool { return slices.Contains(items, item) })
}

// SameSet reports whether two lists have the same items, in any order.
func SameSet[T comparable](a, b []T) bool { return len(Minus(a, b...))+len(Minus(b, a...)) == 0 }

// Where returns a copy of a list with the items that fit.
func Where[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(item T) bool { return !keep(item) })
}
