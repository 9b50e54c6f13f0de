services:
  second:
    user: changed
