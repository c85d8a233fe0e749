"""What a site as a whole costs: requests, workers, start-up and memory."""
