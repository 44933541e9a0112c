"""What the CEL suites share. They send each request to kube-apiserver and to Rudder, and compare the answers.

`servers` starts the two, `cases` compares and reports, `admission` puts a policy in force, and `expressions` uses
policies to show the values of expressions.
"""
