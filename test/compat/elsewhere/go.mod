module elsewhere.example/program

go 1.27.0
