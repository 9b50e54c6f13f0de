services:
  second:
    image: second:$OWN
    volumes: [./here:/here]
