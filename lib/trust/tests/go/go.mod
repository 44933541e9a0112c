module pintle/trust/verdicts

go 1.26.0
