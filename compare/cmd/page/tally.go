package main

// This file counts the real faults in which this library beats the rejoining v0.7.0, or loses.

import (
	"fmt"
	"slices"
)

// tallyMargin is the difference, in false positives or in seconds, up to which two results tie.
// Each result is a single run, so a smaller difference may be chance. The last digit keeps a
// difference of exactly 1 from counting because of rounding.
const tallyMargin = 1.000000001

// tallyCriterion explains the tally on the page.
const tallyCriterion = "A result is about the same if the times to converge differ by at most 1 s and the false " +
	"positives by at most one. It is worse if this library is behind by more than that in " +
	"either figure, even if it is better in the other. A time can differ by many " +
	"seconds in another run, which can change the tally. One of the wins is the restart at new " +
	"addresses, which both v0.7.0 clusters reject because they do not set `DeadNodeReclaimTime`."

// describeTally returns the sentences that count the rows of the table of real faults, compared
// with the second references. A row in which a reference has no result is not counted.
func describeTally(t table) (string, error) {
	var wins, ties, losses int
	for _, row := range t.rows {
		excesses, err := t.excessesOverSecondReferences(row)
		switch {
		case err != nil:
			return "", fmt.Errorf("row %q: %w", t.label(row), err)
		case len(excesses) == 0:
		case slices.Max(excesses) > tallyMargin:
			losses++
		case slices.Min(excesses) < -tallyMargin:
			wins++
		default:
			ties++
		}
	}
	return fmt.Sprintf("The table shows some of the %d recorded faults. In those that also ran with v0.7.0 with "+
		"rejoin, this library did better in %d, about the same in %d and worse in %d. %s",
		len(t.rows), wins, ties, losses, tallyCriterion), nil
}

// excessesOverSecondReferences returns by how much each of a row's costs exceeds its second
// reference. A missing result of this library counts as "never".
func (t table) excessesOverSecondReferences(row []string) ([]float64, error) {
	var excesses []float64
	for _, c := range t.spec.comparisons {
		referenceCell := t.cell(row, t.spec.secondReferences[c.reference])
		if isMissing(referenceCell) {
			return nil, nil
		}
		reference, _, err := parseAmount(referenceCell)
		if err != nil {
			return nil, err
		}
		ourCell := t.cell(row, c.ours)
		if isMissing(ourCell) {
			ourCell = "never"
		}
		ours, _, err := parseAmount(ourCell)
		if err != nil {
			return nil, err
		}
		if ours == reference {
			excesses = append(excesses, 0) // subtracting "never" from "never" would give NaN
		} else {
			excesses = append(excesses, ours-reference)
		}
	}
	return excesses, nil
}
