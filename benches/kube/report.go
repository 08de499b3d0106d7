// Collects the figures of all rounds, and prints them as Markdown tables.

package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

const missing = "–"

type figure struct {
	table, name string
	value       float64
}

// samples has one engine's values of a figure. Those of the same round have the same key in all engines.
type samples map[int]float64

type row struct {
	table, name string
	byEngine    []samples
}

type report struct {
	engines []engine
	tables  []string
	rows    []row
	// added counts the calls of addRound.
	added  int
	notes  []string
	failed bool
}

// addRound adds the figures that each engine has for one round of one part.
func (r *report) addRound(byEngine [][]figure) {
	r.added++
	for engine, figures := range byEngine {
		for _, f := range figures {
			if !slices.Contains(r.tables, f.table) {
				r.tables = append(r.tables, f.table)
			}
			at := r.find(f.table, f.name)
			if at < 0 {
				at = len(r.rows)
				r.rows = append(r.rows, row{f.table, f.name, make([]samples, len(r.engines))})
			}
			if r.rows[at].byEngine[engine] == nil {
				r.rows[at].byEngine[engine] = samples{}
			}
			r.rows[at].byEngine[engine][r.added] = f.value
		}
	}
}

func (r *report) addError(err error) {
	r.notes = append(r.notes, firstLine(err))
	r.failed = r.failed || !errors.Is(err, errSkipped)
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}

func (r *report) hasEtcd() bool { return r.engines[0].name == "etcd" }

func (r *report) find(table, name string) int {
	return slices.IndexFunc(r.rows, func(row row) bool { return row.table == table && row.name == name })
}

func (r *report) samples(table, name string, engine int) samples {
	if at := r.find(table, name); at >= 0 {
		return r.rows[at].byEngine[engine]
	}
	return nil
}

// print compares each way in which Quorate has run with each baseline. Without either, each engine stands alone.
func (r *report) print() {
	baselines := slices.IndexFunc(r.engines, func(it engine) bool { return !it.isBaseline() })
	for engine, it := range r.engines {
		if baselines <= 0 {
			r.printTables([]string{it.name + " (min–max)", "rounds"}, func(row row) []string { return row.singleCells(engine) })
		}
		if it.isBaseline() {
			continue
		}
		for baseline, base := range r.engines[:baselines] {
			header := []string{base.name, it.name, "Quorate / " + base.name + " (min–max)", "rounds"}
			r.printTables(header, func(row row) []string { return row.comparisonCells(engine, baseline) })
		}
		r.printTargets(engine)
	}
	for _, note := range r.notes {
		fmt.Println("-", note)
	}
}

func (r *report) printTables(header []string, cells func(row) []string) {
	for _, table := range r.tables {
		fmt.Printf("| %s | %s |\n|---|%s\n", table, strings.Join(header, " | "), strings.Repeat("--:|", len(header)))
		for _, row := range r.rows {
			if row.table == table {
				fmt.Printf("| %s | %s |\n", row.name, strings.Join(cells(row), " | "))
			}
		}
		fmt.Println()
	}
}

func (r row) singleCells(engine int) []string {
	return []string{r.byEngine[engine].medianAndSpread(), strconv.Itoa(len(r.byEngine[engine]))}
}

// comparisonCells has the medians of the engines, and the median and spread of the ratios within each round.
func (r row) comparisonCells(engine, baseline int) []string {
	base, quorate := r.byEngine[baseline], r.byEngine[engine]
	ratios := quorate.ratios(base)
	counts := strconv.Itoa(len(base))
	if len(base) != len(quorate) {
		counts = fmt.Sprintf("%d and %d", len(base), len(quorate))
	}
	if len(ratios) < len(quorate) {
		// Without a ratio for each round, the medians alone would hide a single election or crash.
		return []string{base.medianAndSpread(), quorate.medianAndSpread(), ratios.medianAndSpread(), counts}
	}
	return []string{base.median(), quorate.median(), ratios.medianAndSpread(), counts}
}

// ratios leaves out the rounds in which the divisor is missing or zero.
func (s samples) ratios(divisors samples) samples {
	ratios := samples{}
	for round, value := range s {
		if divisors[round] > 0 {
			ratios[round] = value / divisors[round]
		}
	}
	return ratios
}

func (s samples) middle() float64 {
	sorted := slices.Sorted(maps.Values(s))
	return (sorted[(len(s)-1)/2] + sorted[len(s)/2]) / 2
}

func (s samples) median() string {
	if len(s) == 0 {
		return missing
	}
	return formatNumber(s.middle())
}

func (s samples) medianAndSpread() string {
	if len(s) < 2 {
		return s.median()
	}
	sorted := slices.Sorted(maps.Values(s))
	return fmt.Sprintf("%s (%s–%s)", s.median(), formatNumber(sorted[0]), formatNumber(sorted[len(s)-1]))
}

// formatNumber writes at least three significant digits, and no exponent.
func formatNumber(value float64) string {
	decimals := 0
	if value != math.Trunc(value) {
		decimals = max(0, 2-int(math.Floor(math.Log10(math.Abs(value)))))
	}
	return strconv.FormatFloat(value, 'f', decimals, 64)
}
